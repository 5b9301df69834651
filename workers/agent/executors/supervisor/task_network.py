"""What of its host's network a task has to itself: a chosen port, and the names of services."""

import asyncio
import contextlib
from functools import cached_property
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import host_tasks
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dynamic_ports import DynamicPorts
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import resolver
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.port_allocator import PortAllocator
from workers.agent.networks.dns_scope import dns_client_for

log = get_logger(__name__)
_LOOK_SECONDS: Final = 5.0


class TaskNetwork:
    """Of one task, in its directory; what is not a property blocks."""

    def __init__(
        self,
        task: api.Task,
        directory: Path,
        ports: PortAllocator,
        askers: DnsClients,
        noted: DynamicPorts,
    ) -> None:
        self._task = task
        self._directory = directory
        self._ports = ports
        self._askers = askers
        self._noted = noted
        self._asker = dns_client_for(task)

    @cached_property
    def port(self) -> int:
        """0 where it was given none."""
        return self._ports.get(self._directory) if host_tasks.has_chosen_port(self._task) else 0

    @property
    def uses_service_dns(self) -> bool:
        return self._asker is not None

    def allocate_port(self) -> None:
        """Raises TemporaryError where none is free."""
        if host_tasks.has_chosen_port(self._task):
            self.port = self._ports.allocate(self._directory)
            self._note(self.port)

    def mounts(self, supervisor_uid: int) -> list[tuple[str, str, bool]]:
        """Its resolv.conf. A task that cannot have one runs without, and the log says why."""
        if self._asker is None:
            return []
        reason: object = "root alone can mount it, and the tasks' supervisord is not root"
        if not supervisor_uid:
            try:
                address = self._askers.register_process(self._directory, self._asker)
                return resolver.write(self._directory, address)
            except OSError as error:
                reason = error
        about = fields(task=self._task.id, reason=reason)
        log.warning("a host process starts without the names of services", extra=about)
        return []

    def environment(self) -> dict[str, str]:
        """Return the variables that the task needs to resolve service names."""
        return resolver.environment() if self.uses_service_dns else {}

    def release(self) -> None:
        """The task is gone, with its directory."""
        self._ports.release(self._directory)
        if host_tasks.has_chosen_port(self._task):
            with contextlib.suppress(OSError):
                self._noted.remove(self._task.id)

    def _note(self, port: int) -> None:
        own = [each.partition("/")[0] for one in self._task.networks for each in one.addresses]
        asked = [one.target_port for one in self._task.endpoint.ports]
        try:
            self._noted.record(self._task.id, {(one, at): port for one in own for at in asked})
        except OSError as error:
            about = fields(task=self._task.id, reason=error)
            log.warning("cannot note a port: who asks first by name may be refused", extra=about)


async def maintain_resolvers(link: Link, tasks: Path, clock: Clock) -> None:
    """Mount the tasks' files again after the host got another resolv.conf; until cancelled."""
    seen: object = None
    while True:
        now = resolver.version()
        if now != seen:
            with contextlib.suppress(TemporaryError):  # no supervisord answers: the next look tells
                for status in await link.running():
                    await _mount_again(tasks / status.id, status.pid)
                seen = now
        await clock.sleep(_LOOK_SECONDS)


async def _mount_again(directory: Path, pid: int) -> None:
    for command in await asyncio.to_thread(resolver.remount_commands, directory, pid):
        await _run(*command)


async def _run(*command: str) -> None:
    try:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
        )
    except OSError as error:
        reason: object = error
    else:
        _, complaint = await process.communicate()
        if not process.returncode:
            return
        reason = complaint.decode(errors="replace").strip()
    log.warning("a host process lost the names of services", extra=fields(reason=reason))
