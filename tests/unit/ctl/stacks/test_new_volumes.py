"""The checks of the volumes of new containers on several nodes."""

import contextlib

import pytest

from swarmd import api
from swarmd.ctl.stacks import new_volumes
from swarmd.errors import FailedPreconditionError
from swarmd.features import docker_objects
from workers.agent.executors.docker import description

EXTERNAL = {"type": "VOLUME", "source": "data"}
OWN = EXTERNAL | {"volume_options": {"labels": {"com.docker.stack.namespace": "shop"}}}


class Cluster:
    """Nodes that report the volume from a given second on, and a clock that does not wait."""

    def __init__(self, **reported_at):
        self.reported_at, self.seconds = reported_at, 0

    def monotonic(self):
        return self.seconds

    async def sleep(self, seconds):
        self.seconds += seconds

    async def list_nodes(self):
        return [
            api.Node(description={"hostname": name, "volumes": ["data"] * (self.seconds >= at)})
            for name, at in self.reported_at.items()
        ]

    async def check(self, mount, pin="true", **placement):
        self.spec = api.ServiceSpec(
            annotations={"name": "db", "labels": {"swarmd.pin": pin} if pin else {}},
            task={"container": {"image": "postgres", "mounts": [mount]}, "placement": placement},
            replicated={"replicas": 1},
        )
        return await new_volumes.check([self.spec], self.list_nodes, self, "a")


@pytest.mark.parametrize(("mount", "seconds"), [(EXTERNAL, 15), (OWN, 0)])
async def test_only_a_volume_that_should_exist_is_waited_for(mount, seconds):
    cluster = Cluster(a=15, b=999)
    assert ([], seconds) == (await cluster.check(mount), cluster.seconds)


async def test_volume_on_two_nodes_needs_a_constraint():
    with pytest.raises(FailedPreconditionError, match=r"exists on a.* b"):
        await Cluster(a=0, b=0).check(OWN)
    assert [] == await Cluster(a=0, b=0).check(OWN, constraints=["node.hostname==a"])


@pytest.mark.parametrize(
    ("mount", "pin", "text"),
    [
        (EXTERNAL, "true", "no server reports the volume data"),
        ({"type": "BIND", "source": "/srv/db"}, "true", "any node that has /srv/db"),
    ],
)
async def test_risk_to_data_is_named_only_on_several_nodes(mount, pin, text):
    (warning,) = await Cluster(a=999, b=999).check(mount, pin)
    assert text in warning
    assert [] == await Cluster(a=999).check(mount, pin)


async def test_bind_mount_on_this_host_selects_its_node(tmp_path):
    cluster = Cluster(a=999, b=999)
    assert [] == await cluster.check({"type": "BIND", "source": str(tmp_path)})
    assert cluster.spec.annotations.labels["swarmd.files-node"] == "a"


@pytest.mark.parametrize(("copied_at", "seconds"), [(0, 0), (15, 15), (None, 0), (999, 25)])
async def test_move_needs_the_volume_on_a_node_that_reports_them(copied_at, seconds):
    cluster = Cluster()

    async def get_node():
        node = api.Node()
        if copied_at is not None:
            volume = {"Name": "data", "Driver": "local", "Labels": OWN["volume_options"]["labels"]}
            listing = {"Volumes": [volume] if cluster.seconds >= copied_at else None}
            description.describe(node.description, docker_objects.describe_volumes(listing))
        return node

    spec = api.ServiceSpec(task={"container": {"image": "postgres", "mounts": [OWN]}})
    refusal = pytest.raises(FailedPreconditionError, match="has no volume data")
    with refusal if copied_at == 999 else contextlib.nullcontext():
        await new_volumes.require_on(spec, get_node, cluster)
    assert seconds == cluster.seconds
