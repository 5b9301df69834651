"""A node that cannot enforce a sandbox never starts the task."""

import pytest

from swarmd import api
from tests.fakes.running_node import is_alive
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import SECONDS, Service, ctl
from tests.support.paths import ROOT
from tests.support.versions.releases import UpgradableNode, check_out, install_release


class RestrictedNode(RealNode):
    """A root node that cannot create namespaces, as in a container."""

    def argv(self, *args):
        return ["setpriv", "--bounding-set=-sys_admin", *super().argv(*args)]


class UpgradableNetNode(NetNode, UpgradableNode):
    pass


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


def test_older_release_never_starts_the_task(area, tmp_path):
    old = install_release(check_out("824e1bbc", tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode() as node:

        def switch(release, *stop_flags):
            assert 0 == node.swarmd("stop", *stop_flags).returncode
            node.use(release)
            node.start()

        node.use(old)
        node.start()
        assert Service(node).pid
        switch(new)
        service = Service(node, "--sandbox", command=["sh", "-c", f"touch {area}/x; sleep 1000"])
        reason = "supervisord still runs the plugin of swarmd 0.3.0"
        assert_is_explained(service, reason)
        assert reason in " ".join(node.swarmd("doctor").stdout.split())

        switch(new, "--tasks")
        pid = service.pid

        switch(old)
        result = node.ctl("exec", service.id, "touch", f"{area}/x")
        assert "confined task needs swarmd 0.4.0" in result.stderr
        assert is_alive(pid)

        switch(old, "--tasks")

        def rejections():
            statuses = (task.status for task in node.tasks(service.id))
            return [status.err for status in statuses if status.state == api.TaskState.REJECTED]

        wait(rejections, "the old agent to reject the task", SECONDS)
        assert "isolation: a host process is not isolated" in rejections()[0]
        assert not (area / "x").exists()

        ctl(node, "service", "update", "--detach", "--isolation=default", service.id)
        wait((area / "x").exists, "the operator's override to apply", SECONDS)


def test_older_release_never_puts_a_private_task_on_the_hosts_network(area, tmp_path):
    """0.4.0 accepts the sandbox, and does not know the other option."""
    old = install_release(check_out("0b20e5c0", tmp_path / "source"), tmp_path / "old")
    with lan() as net, UpgradableNetNode(net.host(), "--networks=auto") as node:
        node.use(install_release(ROOT, tmp_path / "new"))
        node.start()
        service = Service(node, "--sandbox", "--private-network")
        assert service.pid
        assert 0 == node.swarmd("stop", "--tasks").returncode
        node.use(old)
        node.start()

        def is_rejected():
            return any("isolation" in task.status.err for task in node.tasks(service.id))

        wait(is_rejected, "the old agent to reject the task", SECONDS)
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
