"""A hung mount delays only the services that name it, and their tasks report the path."""

import contextlib
import os
import signal
from pathlib import Path

import pytest

from swarmd import api
from tests.support.faults.hung_mounts import hung
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.docker_engine import docker_daemon

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]

MANY = "--replicas=20"  # more than the threads of any shared pool
SLEEP = ("host", "sleep", "1000")
SETTINGS = {
    "workdir": ("--workdir={}", MANY, *SLEEP),
    "command": ("host", "{}/app"),
    "search-path": ("--env=PATH={}:/bin", *SLEEP),
    "env-file": ("--node-env-file={}/env", *SLEEP),
    "optional-env-file": ("--node-env-file=-{}/*.env", *SLEEP),
    "bind-source": ("--mount=type=bind,source={},target=/mnt", *SLEEP),
    "mount-target": ("--mount=type=tmpfs,target={}/cache", *SLEEP),
    "writable": ("--sandbox", "--user=nobody", "--writable-path={}/data", *SLEEP),
    "read-only": ("--read-only-path=-{}/data", *SLEEP),
    "hidden": ("--hidden-path={}/data", *SLEEP),
}


@pytest.fixture
def share(mount) -> Path:
    return mount("size=1m,mode=755")


def create(node: RealNode, name: str, *arguments: str) -> str:
    result = node.ctl("service", "create", "--detach", f"--name={name}", *arguments)
    assert 0 == result.returncode, result.stderr
    return result.stdout.split()[0]


def wait_error(node: RealNode, service: str, text: str) -> None:
    wait(lambda: any(text in task.status.err for task in node.tasks(service)), f"the error {text}")


def check_restart(node: RealNode, service: str) -> None:
    (pid,) = node.wait_running(service, 1).values()
    os.kill(pid, signal.SIGKILL)
    wait(lambda: set(node.running(service).values()) - {pid}, "a restart")


def test_each_setting_delays_only_its_own_service(node, share) -> None:
    node.run()
    with hung(share):
        services = {
            name: create(node, name, *(argument.format(share) for argument in arguments))
            for name, arguments in SETTINGS.items()
        }
        for service in services.values():
            wait_error(node, service, f"no response from {share}")
        check_restart(node, create(node, "plain", *SLEEP))
        check_restart(node, create(node, "sandbox", "--sandbox", "--user=nobody", *SLEEP))
        problem = f"failed to run service workdir: no response from {share}"
        wait(lambda: problem in node.swarmd("status").stdout, "a node problem")

        node.ctl("service", "update", "--detach", "--workdir=/", "--replicas=1", "workdir")
        node.wait_running(services["workdir"], 1)
        node.ctl("service", "rm", *SETTINGS)
        wait(lambda: "no response" not in node.swarmd("status").stdout, "the end of the problem")
        os.kill(node.pid, signal.SIGTERM)
        assert 0 == node.wait_exit()


def test_health_check_and_exec_fail_with_the_path(node, share) -> None:
    node.run()
    check = ("--health-cmd=true", "--health-interval=200ms", "--health-timeout=3s")
    checked = create(node, "checked", f"--workdir={share}", *check, "--health-retries=1", *SLEEP)
    unchecked = create(node, "unchecked", f"--workdir={share}", *SLEEP)
    node.wait_running(checked, 1)
    before = node.wait_running(unchecked, 1)
    with hung(share):
        result = node.ctl_process("exec", "unchecked", "true")
        assert f"{share} did not respond within 10s" in result.stderr
        wait_error(node, checked, str(share))
        assert api.TaskState.FAILED in {task.status.state for task in node.tasks(checked)}
    node.wait_running(checked, 1)
    assert before == node.running(unchecked)


def test_hung_log_file_delays_no_task_and_no_other_file(node, share) -> None:
    node.run()
    other = node.root / "other.log"
    program = ("host", "sh", "-c", "echo hello; exec sleep 1000")
    with hung(share):
        stuck = create(node, "stuck", "--log-driver=file", f"--log-opt=path={share}/log", *program)
        wait(lambda: "hello" in node.ctl("service", "logs", "stuck").stdout, "the output")
        create(node, "other", "--log-driver=file", f"--log-opt=path={other}", *program)
        wait(lambda: other.exists() and "hello" in other.read_text(), "the other file")
        invalid = create(node, "bad", "--log-driver=file", f"--log-opt=path={other}/log", *program)
        wait_error(node, invalid, "cannot write")
        check_restart(node, stuck)


def test_hung_mount_delays_no_other_container(share) -> None:
    program = ("--no-resolve-image", "--stop-signal=KILL", "busybox:latest", "sleep", "1000")
    options = f"volume-opt=type=none,volume-opt=o=bind,volume-opt=device={share}/data"
    # The engine copies the mounts when it starts, and cannot exit while one hangs.
    with contextlib.ExitStack() as stack, hung(share):
        docker = stack.enter_context(docker_daemon())
        node = stack.enter_context(RealNode(f"--engine-addr={docker.address}"))
        node.run()
        bind = create(node, "bind", MANY, f"--mount=type=bind,src={share},dst=/data", *program)
        volume = create(node, "volume", MANY, f"--mount=src=nfs,dst=/data,{options}", *program)
        wait_error(node, bind, f"no response from {share}")
        wait_error(node, volume, "waiting for volume nfs")
        check_restart(node, create(node, "plain", *program))
        node.ctl("service", "rm", "bind", "volume")
