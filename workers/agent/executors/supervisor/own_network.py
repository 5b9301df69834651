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
from swarmd.state.dns_clients import Askers
from swarmd.state.dynamic_ports import ChosenPorts
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import resolver
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.own_ports import OwnPorts
from workers.agent.networks.dns_scope import asker_of

log = get_logger(__name__)
_LOOK_SECONDS: Final = 5.0


class OwnNetwork:
    """Of one task, in its directory; what is not a property blocks."""

    def __init__(
        self,
        task: api.Task,
        directory: Path,
        ports: OwnPorts,
        askers: Askers,
        noted: ChosenPorts,
    ) -> None:
        self._task = task
        self._directory = directory
        self._ports = ports
        self._askers = askers
        self._noted = noted
        self._asker = asker_of(task)

    @cached_property
    def port(self) -> int:
        """0 where it was given none."""
        return self._ports.of(self._directory) if host_tasks.has_chosen_port(self._task) else 0

    @property
    def has_names(self) -> bool:
        return self._asker is not None

    def choose_port(self) -> None:
        """Raises TemporaryError where none is free."""
        if host_tasks.has_chosen_port(self._task):
            self.port = self._ports.choose(self._directory)
            self._note(self.port)

    def mounts(self, supervisor_uid: int) -> list[tuple[str, str, bool]]:
        """Its resolv.conf. A task that cannot have one runs without, and the log says why."""
        if self._asker is None:
            return []
        reason: object = "root alone can mount it, and the tasks' supervisord is not root"
        if not supervisor_uid:
            try:
                address = self._askers.note_process(self._directory, self._asker)
                return resolver.write(self._directory, address)
            except OSError as error:
                reason = error
        about = fields(task=self._task.id, reason=reason)
        log.warning("a host process starts without the names of services", extra=about)
        return []

    def environment(self) -> dict[str, str]:
        """Return the variables that the task needs to resolve service names."""
        return resolver.environment() if self.has_names else {}

    def forget(self) -> None:
        """The task is gone, with its directory."""
        self._ports.forget(self._directory)
        if host_tasks.has_chosen_port(self._task):
            with contextlib.suppress(OSError):
                self._noted.forget(self._task.id)

    def _note(self, port: int) -> None:
        own = [each.partition("/")[0] for one in self._task.networks for each in one.addresses]
        asked = [one.target_port for one in self._task.endpoint.ports]
        try:
            self._noted.note(self._task.id, {(one, at): port for one in own for at in asked})
        except OSError as error:
            about = fields(task=self._task.id, reason=error)
            log.warning("cannot note a port: who asks first by name may be refused", extra=about)


async def keep_resolvers(link: Link, tasks: Path, clock: Clock) -> None:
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
    for command in await asyncio.to_thread(resolver.mount_again, directory, pid):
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
