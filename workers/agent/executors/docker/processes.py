"""Observe containers through the kernel while their engine is unreachable.

A process belongs to a container if the path of its cgroup contains the container's ID, so a reused
PID is never mistaken for the container. The absence of such a process proves that the container has
exited only if this agent can see the engine's processes. It cannot if the engine is on another host
or in another PID namespace, whatever its address suggests.
"""

import asyncio
import contextlib
import os
import select
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_readable
from swarmd.state.mirror_writer import MirroredFile
from swarmd.state.state_dir import StateDir
from swarmd.system import libc
from workers.agent.executors.docker.state import ContainerState
from workers.agent.executors.health import Processes

_RETRY_SECONDS: Final = 1.0


class ContainerProcesses:
    """The processes of one engine's containers."""

    def __init__(self, state_dir: StateDir, address: str) -> None:
        name = f"engine-visible-{zlib.crc32(os.fsencode(address)):08x}"
        self._record = MirroredFile(state_dir.container_owner.with_name(name))
        self.are_visible = False
        """Whether an agent in this PID namespace has seen a process of one of the containers."""
        with contextlib.suppress(OSError):
            self.are_visible = self._record.load() == _pid_namespace()

    async def observe(self, container: ContainerState) -> None:
        """Learn from a running container whether the engine's processes are visible."""
        with contextlib.suppress(OSError):
            if not self.are_visible and _belongs_to(container.pid, container.id):
                namespace = _pid_namespace()
                self.are_visible = True
                await asyncio.to_thread(self._record.write, namespace)


def locate(container: ContainerState, *, is_rootless: bool) -> Processes:
    """Describe a container. On this host, another engine's PIDs and addresses mean nothing."""
    is_visible = _belongs_to(container.pid, container.id)
    return Processes(
        pid=container.pid if is_visible else 0,
        started_at=container.started[0] + container.started[1] / 1e9,
        container_id=container.id,
        has_own_network=not container.uses_host_network,
        address=container.address if is_visible and not is_rootless else "",
    )


@contextlib.contextmanager
def network_namespace(pid: int, container_id: str) -> Iterator[int]:
    """Open a container's network namespace. Raise ProcessLookupError if it is not visible."""
    try:
        descriptor = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY)
    except FileNotFoundError as error:
        raise ProcessLookupError(pid) from error
    try:
        is_host = os.path.samestat(os.fstat(descriptor), Path("/proc/self/ns/net").stat())
        if is_host or not _belongs_to(pid, container_id):
            raise ProcessLookupError(pid)
        yield descriptor
    finally:
        os.close(descriptor)


async def wait_exit(container_id: str, main_pid: int, clock: Clock) -> bool:
    """Wait until no process of the container is visible, and return whether there was one."""
    was_running = False
    while True:
        try:
            was_running |= await _wait_process(main_pid, container_id)
            # The container may have been started again, with another PID.
            pids = await asyncio.to_thread(_list_processes, container_id)
            if not any([await _wait_process(pid, container_id) for pid in pids]):
                return was_running
            was_running = True
        except OSError:  # For example, no descriptor is free.
            await clock.sleep(_RETRY_SECONDS)


async def _wait_process(pid: int, container_id: str) -> bool:
    """Wait for a process to exit. Return False if it is not a live process of the container."""
    if not _belongs_to(pid, container_id):
        return False
    try:
        descriptor = libc.pidfd_open(pid)
    except ProcessLookupError:
        return False
    try:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        if poll.poll(0) or not _belongs_to(pid, container_id):  # a zombie, or a reused PID
            return False
        await wait_readable(descriptor)
        return True
    finally:
        os.close(descriptor)


def _list_processes(container_id: str) -> list[int]:
    pids = (int(path.name) for path in Path("/proc").iterdir() if path.name.isdecimal())
    return [pid for pid in pids if _belongs_to(pid, container_id)]


def _belongs_to(pid: int, container_id: str) -> bool:
    try:
        return container_id.encode() in Path(f"/proc/{pid}/cgroup").read_bytes()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False


def _pid_namespace() -> bytes:
    """Identify this PID namespace. Raise OSError if /proc hides the processes of other users."""
    Path("/proc/1/cgroup").read_bytes()
    return str(Path("/proc/self/ns/pid").stat().st_ino).encode()
