"""The faults of a host."""

import contextlib
import errno
import os
import re
import resource
import time
from collections.abc import Callable, Collection
from pathlib import Path

import pytest

from tests.faults.matrix.server import Server
from tests.support.faults.disks import fill
from tests.support.faults.failing_disk import STALL, FailingDisk
from tests.support.faults.hung_mounts import hung
from tests.support.faults.shifted_clock import ShiftedClock
from tests.support.nodes.cluster import wait
from tests.support.servers.docker_engine import docker_daemon

_SHORTAGE = re.compile("Too many open files|temporarily unavailable|new thread")


class Fault:
    """A fault that begins and ends. The constructor runs before the node starts."""

    reported_after: Collection[str] = ("crash", "health", "stop", "rotation", "agent", "boot")
    """The events after which `swarmd status` must call the node degraded."""
    allows_spawning = True
    """Whether plain supervisord could still start a program."""
    allows_manager = True
    """Whether the node can reach a manager after a restart."""

    def __init__(self, server: Server, cleanup: contextlib.ExitStack) -> None:
        self.server = server
        self.node = server.node
        self.cleanup = cleanup

    def prepare(self) -> None:
        """Create what the fault needs on the running node."""

    def begin(self) -> None:
        raise NotImplementedError

    def end(self) -> None:
        raise NotImplementedError

    def boot(self) -> None:
        self.begin()
        self.server.power_on()


class FullDisk(Fault):
    def begin(self) -> None:
        self._ballast = fill(self.node.state_dir.parent)

    def end(self) -> None:
        self._ballast.unlink()


class DiskError(Fault):
    def __init__(self, error: int, server: Server, cleanup: contextlib.ExitStack) -> None:
        super().__init__(server, cleanup)
        self._error = error
        self._disk = FailingDisk(self.node.root, self.node.state_dir.parent)
        self.node.environment |= self._disk.environment

    def begin(self) -> None:
        self._disk.fail(self._error)

    def end(self) -> None:
        self._disk.fail(0)


class Shortage(Fault):
    """A limit on the node's own processes. At boot, it begins as soon as swarmd is spawned."""

    allows_spawning = False
    reported_after = ("crash", "health", "agent")

    def boot(self) -> None:
        self.server.power_on()
        wait(lambda: any(" run" in command for command in self._daemons().values()), "swarmd")
        self.begin()
        log = self.node.state_dir / "log/swarmd.log"
        wait(lambda: _SHORTAGE.search(log.read_text()) or self.node.is_ready(), "an effect")

    def _daemons(self) -> dict[int, str]:
        tasks = self.node.task_processes()
        return {
            pid: command
            for pid, command in self.node.processes().items()
            if pid not in tasks and " start " not in command
        }


class NoDescriptors(Shortage):
    def begin(self) -> None:
        self._limits = resource.prlimit(self.node.supervisord_pid(), resource.RLIMIT_NOFILE)
        for pid in self._daemons():
            with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                used = {int(path.name) for path in Path(f"/proc/{pid}/fd").iterdir()}
                first_free = min(set(range(len(used) + 1)) - used)
                resource.prlimit(pid, resource.RLIMIT_NOFILE, (first_free, self._limits[1]))

    def end(self) -> None:
        for pid in self._daemons():
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_NOFILE, self._limits)


class NoProcesses(Shortage):
    def __init__(self, server: Server, cleanup: contextlib.ExitStack) -> None:
        super().__init__(server, cleanup)
        self._cgroup = Path("/sys/fs/cgroup/pids", self.node.root.name)
        if not os.access(self._cgroup.parent, os.W_OK):
            pytest.skip("this test requires the pids controller of cgroup v1")
        self._cgroup.mkdir()
        cleanup.callback(self._cgroup.rmdir)
        cleanup.callback(wait, lambda: not (self._cgroup / "tasks").read_text(), "an empty cgroup")

    def begin(self) -> None:
        (self._cgroup / "pids.max").write_text("0")
        for pid in self._daemons():
            with contextlib.suppress(ProcessLookupError):
                (self._cgroup / "cgroup.procs").write_text(str(pid))

    def end(self) -> None:
        (self._cgroup / "pids.max").write_text("max")


class ClockStep(Fault):
    reported_after = ()

    def __init__(self, year: int, server: Server, cleanup: contextlib.ExitStack) -> None:
        super().__init__(server, cleanup)
        self._seconds = int((year - 1970) * 365.25 * 86400 - time.time()) + 60
        self._clock = ShiftedClock(self.node.root)
        self.node.environment |= self._clock.environment
        self.allows_manager = server.manager is self.node

    def begin(self) -> None:
        self._clock.shift(self._seconds)

    def end(self) -> None:
        self._clock.shift(0)


class StoppedEngine(Fault):
    """Docker Engine stops on a node that has both engines and a container."""

    def __init__(self, server: Server, cleanup: contextlib.ExitStack) -> None:
        super().__init__(server, cleanup)
        self._docker = cleanup.enter_context(docker_daemon(live_restore=False))
        self.node.options = (*self.node.options, f"--engine-addr={self._docker.address}")

    def begin(self) -> None:
        self._docker.stop()

    def end(self) -> None:
        self._docker.start()


class HungMount(Fault):
    """The working directory of another service, with 20 replicas and a health check, hangs."""

    reported_after = ()

    def prepare(self) -> None:
        (directory := self.node.root / "share").mkdir()
        result = self.server.manager.ctl(
            *("service", "create", "--name=shared", "--replicas=20", f"--workdir={directory}"),
            f"--constraint=node.id=={self.node.report['node_id']}",
            *("--health-cmd=true", "--health-interval=1s", "host", "sleep", "1000"),
        )
        assert 0 == result.returncode, result.stderr

    def begin(self) -> None:
        directory, manager = self.node.root / "share", self.server.manager
        self._mount = self.cleanup.enter_context(contextlib.ExitStack())
        self._mount.enter_context(hung(directory))
        if self.node.is_locked():
            wait(
                lambda: any(str(directory) in task.status.err for task in manager.tasks()),
                "the path",
            )

    def end(self) -> None:
        self._mount.close()
        self.server.manager.ctl("service", "rm", "shared")


class DamagedFile(Fault):
    """A file is missing, empty or garbage. Only an irreplaceable one is restored afterwards."""

    reported_after = ()

    def __init__(
        self, name: str, content: bytes | None, server: Server, cleanup: contextlib.ExitStack
    ) -> None:
        super().__init__(server, cleanup)
        self._path, self._content = self.node.state_dir / name, content
        is_alone = server.manager is self.node
        self._is_vital = name in (_VITAL if is_alone else _VITAL_ON_WORKER)
        self.allows_manager = not self._is_vital

    def begin(self) -> None:
        self._kept = {
            path: path.rename(path.with_name(f"kept.{path.name}"))
            for suffix in ("", "-wal", "-shm")
            if (path := Path(f"{self._path}{suffix}")).exists()
        }
        if self._content is not None:
            self._path.parent.mkdir(exist_ok=True)
            self._path.write_bytes(self._content)

    def end(self) -> None:
        if self._is_vital:
            assert self._content == (self._path.read_bytes() if self._path.exists() else None)
            for path, kept in reversed(self._kept.items()):
                kept.replace(path)


_VITAL = ("store/swarm.db", "certificates/swarm-node.key")
_VITAL_ON_WORKER = tuple(
    f"certificates/swarm-{name}" for name in ("node.key", "node.crt", "root-ca.crt")
)
FILES = (
    *dict.fromkeys((*_VITAL, *_VITAL_ON_WORKER)),
    *("swarmd.lock", "state.json", "join.json", "run/node.json"),
    *(
        f"worker/{name}"
        for name in ("tasks.db", "managers.json", "chosen-ports", "alone", "attachments")
    ),
    *(f"worker/{name}" for name in ("discovery", "wireguard.key", "engines-seen.json")),
    *(f"worker/{name}" for name in ("containers-of", "containers-at")),
)
_DAMAGE = {"garbage": b"\xa5\x00{" * 4096, "empty": b"", "missing": None}


def _with(kind: type[Fault], *arguments: object) -> Callable[..., Fault]:
    return lambda server, cleanup: kind(*arguments, server, cleanup)


FAULTS: dict[str, Callable[..., Fault]] = {
    "ENOSPC": FullDisk,
    "EROFS": _with(DiskError, errno.EROFS),
    "EIO": _with(DiskError, errno.EIO),
    "stall": _with(DiskError, STALL),
    "EMFILE": NoDescriptors,
    "fork": NoProcesses,
    "1970": _with(ClockStep, 1970),
    "2090": _with(ClockStep, 2090),
    "mount": HungMount,
    "engine": StoppedEngine,
    **{
        f"{damage}:{name}": _with(DamagedFile, name, content)
        for name in FILES
        for damage, content in _DAMAGE.items()
    },
}
