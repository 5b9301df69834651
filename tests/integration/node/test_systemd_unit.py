"""swarmd's commands and the unit's commands control the same node, with the same options."""

import json
import os
import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmd import api
from swarmd.errors import ExitStatus
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.versions.unit_host import Host

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def host():
    with Host() as node:
        yield node


def labels(manager, node_id):
    node = manager.call("GetNode", api.GetNodeRequest(node_id=node_id)).node
    return node.description.engine.labels


def on_failure_service(node, on_term="true"):
    started = node.root / "started"
    script = f"trap '{on_term}; exit 0' TERM; touch {started}; sleep 999 & wait"
    policy = api.RestartPolicy(condition="ON_FAILURE", max_attempts=1, delay={})
    service = node.create_service(
        "sh", "-c", script, task={"restart": policy}, stop_grace_period={"seconds": 300}
    )
    wait(started.exists, "the signal handler")
    return service, node.wait_running(service, 1)


def test_options_and_services_survive_restart_and_reboot(host):
    host.succeed("start", "--label=rack=seven")
    assert host.supervisord_pid() == host.unit.main_pid
    service, tasks = on_failure_service(host)
    host.succeed("restart")
    host.succeed("stop")
    host.succeed("start", "--force-new-cluster")
    assert host.report["options"]["force_new_cluster"]
    assert tasks == host.wait_running(service, 1)

    for _ in range(2):
        host.reboot()
        wait(host.task_processes, "the service to resume")
    assert not host.report["options"]["force_new_cluster"]
    assert host.remote == host.report["remote_addr"]
    assert "seven" == labels(host, host.report["node_id"])["rack"]
    assert "active" == json.loads(host.succeed("status", "--json").stdout)["unit"]["state"]


def test_unit_starts_below_its_open_file_limit(host):
    host.configure(SWARMD_LISTEN_CONTROL_API=str(host.socket), SWARMD_LISTEN_REMOTE_API=host.remote)
    restrict = ["setpriv", "--bounding-set=-sys_resource"] if os.getuid() == 0 else []
    start = ["prlimit", "--nofile=1000", *restrict, "systemctl", "start"]
    assert 0 == subprocess.call(start, env=host.environment), host.journal
    assert host.socket.exists()


def test_failed_start_reports_the_reason_and_is_not_retried(host):
    with socket.create_server(("127.0.0.1", int(host.remote.rpartition(":")[2]))):
        result = host.swarmd("start")
        assert host.unit.settings["RestartPreventExitStatus"] == str(host.systemctl("start"))
    assert ExitStatus.FAILED == result.returncode
    assert f"cannot listen on {host.remote}" in result.stderr
    assert f"cannot listen on {host.remote}" in host.journal
    assert "" == host.unit.notified("READY")
    wait(lambda: not host.processes(), "all processes to exit")


def test_stop_extends_the_timeout_and_keeps_the_manager_running(host):
    host.start()
    stopping, release = host.root / "stopping", host.root / "release"
    on_failure_service(host, f"touch {stopping}; until rm {release}; do sleep 0.1; done")
    with ThreadPoolExecutor() as pool:
        stop = pool.submit(host.systemctl, "stop")
        try:
            wait(lambda: stopping.exists() and host.unit.notified("EXTEND_TIMEOUT_USEC"))
            assert host.tasks()
        finally:
            release.touch()
    assert 0 == stop.result(), host.journal
    assert not release.exists()


def test_event_listener_is_not_counted_as_a_task(host):
    host.configure(extra="[eventlistener:crash.mail]\ncommand=sleep 999\nevents=TICK_3600\n")
    host.start()
    on_failure_service(host)
    assert "1 process " in host.succeed("stop").stdout
    host.succeed("stop", "--tasks", "--timeout=30")
    assert 0 == host.unit.main_pid


def test_unit_adopts_a_node_that_was_started_outside_it(host):
    stand_in = host.root / "bin/systemctl"
    stand_in.chmod(0o644)
    host.start()
    service, tasks = on_failure_service(host)
    stand_in.chmod(0o755)
    assert 0 == host.systemctl("start"), host.journal
    assert host.supervisord_pid() == host.unit.main_pid
    assert tasks == host.wait_running(service, 1)


def test_join_validates_before_leaving_and_applies_options(host):
    host.start()
    service, tasks = on_failure_service(host)
    with RealNode() as manager:
        manager.run()
        token = manager.ctl("cluster", "join-token", "-q", "worker").stdout.strip()
        join = (f"--join-addr={manager.remote}", f"--join-token={token}")
        result = host.swarmd("start", *join)
        assert ExitStatus.FAILED == result.returncode
        assert "swarmd join --force" in result.stderr
        for option, error in {
            f"--join-token={token[:-8]}00000000": "join token",
            f"--join-addr={host.remote}": "own address",
            '--label=a="b"': "--label",
            "--engine-addr=ftp://engine": "--engine-addr",
        }.items():
            result = host.swarmd("join", "--force", *join, option)
            assert result.returncode
            assert error in result.stderr
            assert tasks == host.running(service)

        debug = f"--listen-debug=127.0.0.1:{free_port()}"
        result = host.succeed("join", "--force", *join, "--label=a=b", debug)
        assert "--listen-debug has no effect on a worker" in result.stderr
        wait(lambda: "b" == labels(manager, host.report["node_id"]).get("a"), "the label")
        assert host.supervisord_pid() == host.unit.main_pid
    host.succeed("stop")
    assert "no manager is reachable" in host.succeed("start").stderr
    status = host.swarmd("status")
    assert ExitStatus.DEGRADED == status.returncode
    assert "no manager is reachable" in status.stdout
    host.succeed("leave")
    assert 0 == host.unit.main_pid


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_join_as_a_manager(host):
    host.start()
    with RealNode() as manager:
        manager.run()
        token = manager.ctl("cluster", "join-token", "-q", "manager").stdout.strip()
        join = (f"--join-addr={manager.remote}", f"--join-token={token}")
        assert "no effect" not in host.succeed("join", "--force", *join).stderr
        assert "manager" == host.report["role"]
        assert manager.report["cluster_id"] == host.report["cluster_id"]


def test_systemctl_starts_a_node_that_was_stopped_without_its_tasks(host):
    host.start()
    service, tasks = on_failure_service(host)
    host.succeed("stop")
    assert 0 == host.systemctl("start"), host.journal
    assert tasks == host.wait_running(service, 1)


def test_previous_release_keeps_tasks_and_saved_options(host):
    host.start()
    service, tasks = on_failure_service(host)
    host.go_back()
    host.succeed("restart")
    assert tasks == host.wait_running(service, 1)
    host.reboot()
    assert ("0.8.0", host.remote) == (host.report["version"], host.report["remote_addr"])
    host.wait_running(service, 1, exclude=tasks)


def test_invalid_configuration_does_not_stop_the_node(host):
    config = host.root / "swarmd.toml"
    config.write_text('hostname = ""\n')
    host.succeed("start", f"--config={config}")
    pid = host.pid
    assert socket.gethostname() in host.ctl("node", "ls").stdout
    config.write_text('engine-addr = "ftp://engine"\n')
    for command in ("restart", "reload"):
        assert "invalid --engine-addr" in host.swarmd(command).stderr
    assert host.is_ready(pid)

    config.write_text('data-path-port = 7777\nlisten-remote-api = "127.0.0.1:1"\n')
    assert "`swarmd restart` to apply --data-path-port" in host.succeed("reload").stderr
    warnings = host.succeed("restart").stderr
    assert f"--listen-remote-api overrides {config}" in warnings
    assert "--data-path-port has no effect" in warnings
