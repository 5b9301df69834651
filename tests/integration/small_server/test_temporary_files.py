"""On a small server, an upload fits into /tmp, and full directories affect no other program."""

import os
import signal
from pathlib import Path

import pytest

from swarmd.system.processes import oom_kills
from tests.fakes.running_node import freeze
from tests.support.host import cgroups
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import Service, ctl, visible_directory
from workers.agent.executors.supervisor.messages import Limits

UPLOAD_BYTES = 100 << 20
FILL = """for round in $(seq 30); do
    for d in /tmp /var/tmp /dev/shm; do head -c 600M /dev/zero >>$d/file; done 2>/dev/null
    sleep 0.1
done; echo done; exec sleep 1000"""


@pytest.fixture
def node(request):
    with (
        visible_directory() as root,
        cgroups.limited(Limits(memory_bytes=getattr(request, "param", 512) << 20)) as cgroup,
        RealNode(state_dir=root / "state") as node,
    ):
        argv = node.argv
        node.argv = lambda *args: cgroups.wrap(cgroup, argv(*args))
        node.run()
        yield node
        assert 0 == oom_kills.count([cgroup])


def size(pid: int, path="tmp") -> int:
    info = os.statvfs(f"/proc/{pid}/root/{path}")
    return info.f_blocks * info.f_frsize


def test_writers_leave_space_for_old_and_new_tasks(node):
    neighbour = Service(node, "--sandbox")
    first_size = size(neighbour.pid)
    writers = Service(node, "--sandbox", "--replicas=6", command=("sh", "-c", FILL))
    wait(lambda: ctl(node, "service", "logs", writers.id).count("done") == 6, "full directories")
    for service in neighbour, Service(node, "--private-tmp"):
        service.shell("head -c 2M /dev/zero >/tmp/file")
    assert size(neighbour.pid) < first_size / 4
    assert "temporary directory is full" in node.log


@pytest.mark.parametrize("node", [640], indirect=True)  # what the system and a database leave
def test_each_task_has_room_for_an_upload(node):
    service = Service(node, "--sandbox", "--replicas=6")
    for pid in node.wait_running(service.id, 6).values():
        wait(lambda pid=pid: size(pid) > UPLOAD_BYTES, "room for an upload")
        upload = Path(f"/proc/{pid}/root/tmp/upload")
        upload.write_bytes(bytes(UPLOAD_BYTES))
        upload.unlink()


def test_idle_tasks_can_start_to_write_together(node):
    script = f"trap 'kill $!' USR1; sleep 1000 & echo idle; wait; {FILL}"
    writers = Service(node, "--sandbox", "--replicas=8", command=("sh", "-c", script))
    pids = node.wait_running(writers.id, 8).values()
    wait(lambda: ctl(node, "service", "logs", writers.id).count("idle") == 8, "idle tasks")
    wait(lambda: sum(map(size, pids)) > 512 << 20, "more room than memory")
    for pid in pids:
        os.kill(pid, signal.SIGUSR1)
    wait(lambda: ctl(node, "service", "logs", writers.id).count("done") == 8, "full directories")


def test_empty_files_are_limited(node):
    script = "cd /tmp; seq 100000 | xargs touch 2>/dev/null; ls | wc -l"
    assert int(Service(node, "--sandbox").shell(script)) < 100_000


def test_new_agent_enlarges_a_directory_without_a_manager(node):
    service = Service(node, "--sandbox", "--replicas=8")
    pid, *others = node.wait_running(service.id, 8).values()
    # The first task can start with nearly the most that any task may hold.
    wait(lambda: {size(pid)} == set(map(size, others)), "equal shares")
    freeze(node.worker_pid("manager"))
    os.kill(node.worker_pid("agent"), signal.SIGKILL)
    before = size(pid, "dev/shm")
    with open(f"/proc/{pid}/root/dev/shm/file", "wb") as file:  # noqa: PTH123
        os.posix_fallocate(file.fileno(), 0, before)
    wait(lambda: size(pid, "dev/shm") > 1.5 * before, "a larger directory")


@pytest.mark.parametrize("limit", ["0", "100m"], ids=["processes", "cgroup"])
def test_files_cause_a_memory_restart(node, limit):
    service = Service(node, "--sandbox", "--restart-memory=16m", f"--limit-memory={limit}")
    first = node.wait_running(service.id, 1)
    service.shell("head -c 20M /dev/zero >/tmp/file")
    node.wait_running(service.id, 1, exclude=first)
