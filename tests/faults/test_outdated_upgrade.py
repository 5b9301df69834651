"""Without an installer, as with pipx, the new commands and the agent refuse what is too old."""

import pytest

from swarmd import __version__
from swarmd.cli.supervisord import supervisords
from swarmd.errors import ExitStatus
from swarmd.state.state_dir import StateDir
from swarmd.system.versions import OLDEST_LIVE
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    LAST_RELEASE,
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)
from tests.support.versions.start_methods import copies, idle_command, wait_replaced

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


@pytest.fixture
def node():
    with UpgradableNode() as upgradable:
        yield upgradable


def install(node, version):
    source = check_out(RELEASES[version], node.root / f"source-{version}")
    return install_release(source, node.root / version)


def start_program(node, version):
    """Start a node of this version with one program, and return its service and tasks."""
    node.use(install(node, version))
    node.start()
    service = node.create_service(*idle_command(node, "bot"))
    return service, node.wait_running(service, 1)


def stop_and_start(node, old_tasks):
    """Follow the advice of a refusal."""
    for command in (("stop", "--tasks"), ("start",)):
        result = node.swarmd(*command)
        assert result.returncode == 0, result.stderr
        assert copies(node, "bot").isdisjoint(old_tasks.values())
    wait_replaced(node, "bot", old_tasks.values())


def test_oldest_live_version_is_the_last_release():
    assert RELEASES[OLDEST_LIVE] == LAST_RELEASE


@pytest.mark.parametrize("version", ["0.1.0", "0.7.0"])
def test_upgrade_works_only_after_the_programs_have_stopped(node, version):
    _, tasks = start_program(node, version)
    pid = node.pid
    node.use(new := install_release(ROOT, node.root / "new"))

    def check_refusal(command):
        result = node.swarmd(command)
        assert result.returncode == ExitStatus.CANNOT_BOOT, result.stderr
        assert f"swarmd {version} or its programs are running" in result.stderr
        assert "run `swarmd stop --tasks`" in result.stderr
        assert copies(node, "bot") == set(tasks.values())

    check_refusal("restart")
    assert node.pid == pid
    node.swarmd("stop").check_returncode()
    for command in ("start", "restart", "run"):
        check_refusal(command)
    stop_and_start(node, tasks)
    assert node.runs(new)


def test_roll_and_restart_refuse_a_cluster_with_an_outdated_worker(node):
    node.use(install(node, OLDEST_LIVE))
    node.start()
    with UpgradableNode("--hostname=behind") as worker:
        worker.use(install(worker, "0.7.0"))
        token = node.ctl("cluster", "join-token", "-q", "worker").stdout.strip()
        worker.environment |= {"SWARMD_JOIN_ADDR": node.remote, "SWARMD_JOIN_TOKEN": token}
        worker.start()
        node.use(install_release(ROOT, node.root / "new"))
        for version, reason in {
            __version__: "behind runs a swarmd before 0.8.0: roll to 0.8.0 first",
            "0.7.0": "swarmd 0.7.0 is too old",
        }.items():
            result = node.ctl("node", "roll", "--", f"echo swarmd={version}")
            assert (result.returncode, result.stdout) == (1, "")
            assert reason in " ".join(result.stderr.split())

        pid, result = node.pid, node.swarmd("restart")
        assert (result.returncode, node.pid) == (1, pid)
        assert "while behind runs a version before 0.8.0" in " ".join(result.stderr.split())
        switch_release(worker, install(worker, OLDEST_LIVE))
        node.swarmd("restart").check_returncode()
        assert node.report["version"] == __version__


@pytest.mark.parametrize("plugin", ["0.1.0", "0.5.0"])
def test_programs_of_an_outdated_plugin_are_left_alone(node, plugin):
    service, tasks = start_program(node, plugin)
    switch_release(node, install(node, OLDEST_LIVE))
    pid = node.pid
    node.use(install_release(ROOT, node.root / "new"))
    problem = f"supervisord still runs the plugin of swarmd {plugin}"
    result = node.swarmd("restart")
    assert (result.returncode, node.pid) == (ExitStatus.CANNOT_BOOT, pid)
    assert problem in result.stderr

    node.swarmd("stop").check_returncode()
    assert problem in node.swarmd("start").stderr

    # supervisord itself starts the new version, as it would after a crash.
    (supervisord,) = supervisords(StateDir(node.state_dir))
    supervisord.call("supervisor.startProcess", "swarmd", False)
    wait(lambda: node.pid not in (0, pid) and node.report["ready"], "the new node")
    wait(lambda: problem in node.ctl("node", "inspect", "--pretty", "self").stdout, "the problem")
    status = node.swarmd("status")
    assert status.returncode != 0
    assert f"{problem}, but 0.6.0 or later" in " ".join(status.stdout.split())
    assert node.running(service) == tasks
    assert copies(node, "bot") == set(tasks.values())
    stop_and_start(node, tasks)
    assert problem not in node.swarmd("status").stdout
