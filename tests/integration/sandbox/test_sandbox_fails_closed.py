"""A node that cannot enforce a sandbox never starts the task."""

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import SECONDS, Service


class RestrictedNode(RealNode):
    """A root node that cannot create namespaces, as in a container."""

    def argv(self, *args):
        return ["setpriv", "--bounding-set=-sys_admin", *super().argv(*args)]


def assert_is_explained(service, reason):
    def is_pending():
        return any("cannot enforce" in task.status.err for task in service.node.tasks(service.id))

    wait(is_pending, "the scheduler's verdict", SECONDS)
    assert reason in " ".join(service.node.ctl("explain", service.id).stdout.split())


@pytest.mark.usefixtures("area")
def test_node_without_namespaces_is_not_chosen():
    reason = "cannot create a mount namespace: Operation not permitted"
    with RestrictedNode() as node:
        node.run()
        for flags in (["--sandbox"], ["--sandbox", "--mode=global"], ["--read-only"]):
            assert_is_explained(Service(node, *flags), reason)
        assert reason in " ".join(node.swarmd("doctor").stdout.split())
        assert {} == node.task_processes()


def test_manager_marks_the_spec_of_any_client(node):
    spec = api.ServiceSpec(
        annotations={"name": "plain-client", "labels": {"swarmd.private-tmp": "true"}},
        task={"container": {"image": "host", "command": ["true"]}},
        replicated={"replicas": 0},
    )
    service = node.call("CreateService", api.CreateServiceRequest(spec=spec)).service
    assert api.ContainerSpec.ISOLATION_PROCESS == service.spec.task.container.isolation
    service.spec.annotations.labels.clear()
    request = api.UpdateServiceRequest(
        service_id=service.id, service_version=service.meta.version, spec=service.spec
    )
    assert not node.call("UpdateService", request).service.spec.task.container.isolation
