"""Local restarts and node shutdown without quorum, with an older release, and under traffic."""

import json
import os
import re
import signal
import subprocess
import sys

import pytest

from swarmd.api import conditions
from swarmd.security import key_file
from swarmd.state.state_dir import StateDir
from tests.support.consistency.quorum import manager_cluster, skip_reason
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE, UpgradableNode, check_out, install_release

pytestmark = pytest.mark.timeout(240)


SERVER = """
import os, socket
listener = socket.create_server(("", int(os.environ.get("PORT", 8000))))
while True:
    with listener.accept()[0] as connection:
        connection.sendall(os.environ["SWARMD_TASK_ID"].encode())
"""

CLIENT = """
import json, select, socket, sys
replicas, errors = set(), []
for _ in range(10_000):
    is_warm = len(replicas) == 2
    try:
        with socket.create_connection((sys.argv[1], 8080), timeout=5) as connection:
            reply = connection.recv(100)
        if not reply:
            raise OSError("empty reply")
        replicas.add(reply)
    except OSError as error:
        errors += [str(error)] * is_warm
    if not is_warm and len(replicas) == 2:
        print("warm", flush=True)
    if select.select([sys.stdin], [], [], 0.01)[0]:
        break
print(json.dumps(errors))
"""


def create(manager: RealNode, *arguments: str) -> str:
    result = manager.ctl("service", "create", "--detach", "--name=app", *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def crash_and_wait_restarted(node: RealNode) -> tuple[int, str]:
    """Kill the node's only task, and return its new PID and unchanged task ID."""
    ((pid, task_id),) = node.task_processes().items()
    os.kill(pid, signal.SIGKILL)
    wait(lambda: node.task_processes().keys() - {pid}, "a local restart")
    ((new_pid, new_task_id),) = node.task_processes().items()
    assert new_task_id == task_id
    return new_pid, task_id


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or "")
@pytest.mark.parametrize("mode", ["--mode=global", "--replicas=2"])
def test_tasks_restart_without_quorum_after_crash_or_reboot(tmp_path, mode):
    with manager_cluster(2) as managers:
        survivor, other = managers.nodes
        secret = tmp_path / "secret"
        secret.write_bytes(os.urandom(20_000))  # more than a page of etcd's file
        assert survivor.ctl("secret", "create", "key", str(secret)).returncode == 0
        service = create(survivor, mode, "--secret=key", "host", "sleep", "1000")
        survivor.wait_running(service, 2)
        other.kill_all()
        _, task_id = crash_and_wait_restarted(survivor)

        survivor.kill_all()
        survivor.spawn()
        wait(lambda: list(survivor.task_processes().values()) == [task_id], "a resumed task", 90)

        managers.wait_healthy()
        wait(lambda: survivor.task_processes().keys() <= set(survivor.running().values()))


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or "")
def test_locked_manager_without_quorum_starts_its_tasks_once_unlocked(tmp_path):
    with manager_cluster(2) as managers:
        survivor, other = managers.nodes
        (secret := tmp_path / "secret").write_text("password")
        assert survivor.ctl("secret", "create", "key", str(secret)).returncode == 0
        service = create(survivor, "--mode=global", "--secret=key", "host", "sleep", "1000")
        survivor.wait_running(service, 2)
        assert survivor.ctl("cluster", "update", "--autolock").returncode == 0
        key = re.search(r"SWMKEY-\S+", survivor.ctl("cluster", "unlock-key").stdout)[0]
        wait(lambda: key_file.is_encrypted(StateDir(survivor.state_dir).node_key), "the lock")
        other.kill_all()
        survivor.kill_all()

        survivor.spawn()
        wait(lambda: "swarmd unlock" in survivor.ctl("node", "ls").stderr, "the locked node")
        assert survivor.task_processes() == {}
        assert survivor.swarmd("unlock", stdin=key).returncode == 0

        wait(survivor.task_processes, "the task to resume")


def test_previous_release_accepts_local_restarts_and_shutdowns(tmp_path):
    old = install_release(check_out(LAST_RELEASE, tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode() as manager, UpgradableNode() as worker:
        manager.use(old)
        manager.start()
        token = manager.ctl("cluster", "join-token", "-q", "worker").stdout.strip()
        worker.environment |= {"SWARMD_JOIN_ADDR": manager.remote, "SWARMD_JOIN_TOKEN": token}
        worker.use(new)
        worker.start()
        flags = ("--constraint=node.role==worker", "--restart-condition=on-failure")
        service = create(manager, *flags, "--restart-delay=100ms", "host", "sleep", "1000")
        first = manager.wait_running(service, 1)

        assert worker.swarmd("stop", "--tasks").returncode == 0
        worker.start()
        manager.wait_running(service, 1, exclude=first)

        assert manager.swarmd("stop").returncode == 0
        pid, task_id = crash_and_wait_restarted(worker)
        assert worker.swarmd("stop").returncode == 0
        manager.start()
        worker.use(old)
        worker.start()
        wait(lambda: manager.running(service) == {task_id: pid}, "the old agent to adopt the task")
        (task,) = (task for task in manager.tasks(service) if task.id == task_id)
        assert conditions.local_restarts(task.status) == 1


def test_stopping_a_worker_with_its_tasks_drops_no_requests():
    with (
        lan() as network,
        NetNode(network.host(), "--networks=auto") as manager,
        NetNode(network.host(), "--networks=auto") as leaving,
        NetNode(network.host(), "--networks=auto") as staying,
    ):
        manager.run()
        for worker in (leaving, staying):
            worker.join(manager.address, manager.worker_token)
        flags = ("--mode=global", "--constraint=node.role==worker", "--publish=8080:8000")
        manager.wait_running(create(manager, *flags, "host", sys.executable, "-c", SERVER), 2)
        command = network.host().enter(sys.executable, "-c", CLIENT, manager.host.address)
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as client:
            assert client.stdout.readline() == "warm\n"
            subprocess.run(leaving.argv("stop", "--tasks"), env=leaving.environment, check=True)
            assert json.loads(client.communicate("stop\n")[0]) == []
        assert leaving.task_processes() == {}
        assert len(manager.running()) == 1
