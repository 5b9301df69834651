"""The decisions of `swarmctl node roll`. tests/packages/rolls runs it on servers."""

from unittest.mock import AsyncMock

import pytest

from swarmd import api
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.data_pb2 import DataDirectory
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.ctl.servers.logins import NodeHost, address_of
from swarmd.ctl.servers.packages import Package
from swarmd.ctl.servers.roll import checks, health, plan
from swarmd.ctl.servers.roll.job import Job
from swarmd.ctl.servers.roll.position import Stored
from swarmd.rpc.rolls import RESUME_SECONDS, Position
from swarmd.rules.scheduling import pairs
from swarmd.rules.scheduling.node_problems import PENDING_RESTART
from swarmd.rules.settings import kinds
from swarmd.system.versions import is_older


def worker(name, state="READY", **fields):
    node = api.Node(id=name, description={"hostname": name}, status={"state": state}, **fields)
    kinds.describe(node.description)
    return node


def manager(name, reachability="REACHABLE", **status):
    return worker(name, role="MANAGER", manager_status={"reachability": reachability, **status})


@pytest.mark.parametrize(
    ("position", "order"), [({}, "cdba"), ({"finished": ["c"]}, "dba"), ({"node_id": "a"}, "acdb")]
)
def test_leader_is_last_unless_its_turn_was_interrupted(position, order):
    retired = worker("e", "DOWN", spec={"availability": "DRAIN"})
    engine = api.Node(id="f", description={"engine": {"engine_version": "28.0.1"}})
    members = [manager("a", leader=True), worker("b"), manager("d"), manager("c"), retired, engine]
    assert "".join(node.id for node in plan.remaining(members, Position("", **position))) == order


@pytest.mark.parametrize("labels", [{}, {pairs.PARTNER: "engine"}])
def test_paired_node_is_not_rebooted(labels):
    node = worker("a", spec={"annotations": {"labels": labels}})
    server = NodeHost(None, "a", "another boot", "0.7.0", "0.7.0", is_unit_disabled=False)
    obstacle = "a shares its host with a Docker Engine node: finish the migration first"
    assert list(checks._reboot_obstacles(node, server)) == ([obstacle] if labels else [])


def test_nodes_that_hold_a_roll():
    stopping = worker("stopping")
    stopping.status.message = NodeCondition.SHUTTING_DOWN.text()
    holding = [stopping, worker("down", "DOWN"), manager("cut", "UNREACHABLE")]
    members = [*holding, worker("ready"), manager("reachable")]
    assert [node for node in members if any(health.unready_nodes([node]))] == holding


@pytest.mark.parametrize(
    ("seen", "advertised", "expected"),
    [
        ("127.0.0.1", "10.0.0.1:4242", "10.0.0.1"),
        ("::1", "[2001:db8::1]:4242", "2001:db8::1"),
        ("10.0.0.2", "", "10.0.0.2"),
    ],
)
def test_hooks_get_an_address_that_other_hosts_reach(seen, advertised, expected):
    assert (
        address_of(api.Node(status={"addr": seen}, manager_status={"addr": advertised})) == expected
    )


def web(state, running, desired=3, **fields):
    return {"service_id": "w", "state": state, "running": running, "desired": desired, **fields}


LOOPING = [{"is_serving": True, "has_problem": True}]


@pytest.mark.parametrize(
    ("before", "after", "holds"),
    [
        (web("running", 3), web("starting", 2), True),
        (web("running", 3), web("failing", 3, replicas=LOOPING), True),
        (web("running", 3), web("running", 1, 1), False),
        (web("running", 3), web("stopped", 0, 0), False),
        (web("updating", 4), web("updating", 3), False),
        (web("pending", 2), web("pending", 2), False),
        (web("pending", 2), web("pending", 1), True),
        (web("failing", 1, replicas=LOOPING), web("failing", 0), False),
    ],
)
def test_roll_waits_only_for_replicas_that_worked(before, after, holds):
    before, after = ServiceState(**before), ServiceState(**after)
    assert any(health.worsened_services([after], health.count_working([before]))) == holds


@pytest.mark.parametrize(("count", "is_lost"), [(1, True), (2, True), (3, False), (4, False)])
def test_quorum_needs_three_managers(count, is_lost):
    assert bool(checks.describe_quorum_loss([manager("a")] * count + [worker("b")] * 3)) == is_lost


@pytest.mark.parametrize(
    ("command", "version", "restarts"),
    [
        ("apt-get -y --with-new-pkgs upgrade", "", False),
        ("swarmd doctor", "", False),
        ("apt-get -y install etcd-server && swarmd restart", "", True),
        ("apt install --allow-downgrades ./swarmd_0.5.0_amd64.deb", "0.5.0", True),
        ("apt install swarmd=0.4.0", "0.4.0", True),
        ("/srv/swarmd-0.10.1/install", "0.10.1", True),
    ],
)
def test_command_reveals_a_restart(command, version, restarts):
    assert (Job(command).version, Job(command).restarts_swarmd) == (version, restarts)


@pytest.mark.parametrize(
    ("version", "refused"),
    [("", "old"), ("0.9.0", "old plugin"), ("0.8.0", ""), ("0.7.0", "swarmd")],
)
def test_cluster_spans_one_version(version, refused):
    old = api.Node(description={"hostname": "old"}, status={"state": "READY"})
    old.description.engine.plugins.add(type="Store", name="backup")
    engine = api.Node(description={"hostname": "docker"}, status={"state": "READY"})
    members = [old, engine, worker("plugin"), worker("usable"), manager("current")]
    members[2].description.engine.plugins.add(type=PENDING_RESTART, name="0.5.0")
    members[3].description.engine.plugins.add(type=PENDING_RESTART, name="0.6.0")
    lines = checks.find_version_gaps(members, version)
    assert [line.split()[0] for line in lines] == refused.split()


@pytest.mark.parametrize(
    ("command", "installed", "reasons"),
    [
        ("apt install swarmd=0.8.0", "0.9.0", ["is moving", "is running"]),
        ("./install", "0.7.0", ["0.7.0 is too old", "is moving", "is running"]),
        ("swarmd restart", "0.9.0", []),
    ],
)
async def test_going_back_waits_for_unfinished_operations(command, installed, reasons):
    control = AsyncMock()
    control.ca.GetUnlockKey.return_value = api.GetUnlockKeyResponse()
    control.data.ListData.return_value.directories = [
        DataDirectory(state=state) for state in ("moving", "current")
    ]
    control.deployments.ListDeployments.return_value.deployments = [
        Deployment(state=state) for state in (Deployment.RUNNING, Deployment.FAILED)
    ]
    server = NodeHost(None, "a", "boot", installed, "0.9.0", is_unit_disabled=False)
    lines = await checks.find_obstacles(control, Job(command), [(worker("a"), server)])
    assert all(reason in line for reason, line in zip(reasons, lines, strict=True))


def test_versions_compare_as_numbers():
    versions = ["", "0.9.0", "0.10.0", "0.10.0+git1", "1.0.0"]
    assert [version for version in versions if is_older(version, "0.10.0")] == ["0.9.0"]


def test_only_a_recent_roll_of_the_same_job_resumes():
    stored = Stored(api.Resource(meta={"updated_at": {"seconds": 5}}), Position(Job("a").digest))
    assert stored.resumes(Job("a", before="fixed", timeout_seconds=1).digest, RESUME_SECONDS)
    assert not stored.resumes(Job("a").digest, RESUME_SECONDS + 5)
    for job in (Job("b"), Job("a", reboot=True), Job("a", Package("0.6.0", b"new"))):
        assert not stored.resumes(job.digest, 6)
