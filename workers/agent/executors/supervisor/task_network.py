"""Per-task networking for host processes: its port, name resolution and isolation."""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.networking import endpoints, private_networks
from swarmd.rules.runtime import host_tasks
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.rules.settings import options
from swarmd.state.dns_clients import DnsClient, DnsClients
from swarmd.state.dns_scope import container_dns_client, dns_client_for
from swarmd.state.dynamic_ports import DynamicPorts
from swarmd.state.task_dirs import TaskDirs
from swarmd.system.files.path_events import watch_files
from swarmd.system.sandbox.mount_plan import MountError
from workers.agent.executors import AttachedNetwork
from workers.agent.executors.errors import RejectedError, TemporaryError
from workers.agent.executors.supervisor import private_network, program, resolver
from workers.agent.executors.supervisor.isolation import is_isolated
from workers.agent.executors.supervisor.leftovers import instance_id
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.port_allocator import PortAllocator
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)
_RETRY_SECONDS: Final = 1.0


class TaskNetwork:
    """The network state of one task, stored in its directory. Methods block on I/O."""

    def __init__(
        self,
        task: api.Task,
        dirs: TaskDirs,
        ports: PortAllocator,
        dns_clients: DnsClients,
        dynamic_ports: DynamicPorts,
        *,
        networks: Sequence[AttachedNetwork],
        create_cgroup: Callable[[str, str], None],
        wait_for_dns: Callable[[str], Awaitable[None]],
        update_filter: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._update_filter = update_filter
        self._create_cgroup = create_cgroup
        self._wait_for_dns = wait_for_dns
        self._networks = networks  # known only if this controller prepares the task
        self._task = task
        self._dirs = dirs
        self._ports = ports
        self._dns_clients = dns_clients
        self._dynamic_ports = dynamic_ports
        self.is_private = private_networks.is_private(task)
        self._dns_client = container_dns_client(task) if self.is_private else dns_client_for(task)

    @cached_property
    def port(self) -> int:
        """The value of $PORT, or 0 if there is none."""
        if host_tasks.has_chosen_port(self._task):
            return self._ports.get(self._task.id)
        targets = (port.target_port for port in self._task.endpoint.ports)
        return next(targets, 0) if options.of_task(self._task).auto_port else 0

    def port_status(self) -> api.PortStatus | None:
        """Return the node's ports that lead to the task, if its spec does not show them."""
        return None if self.is_private else program.port_status(self._task, self.port)

    @property
    def uses_service_dns(self) -> bool:
        return self._dns_client is not None

    def allocate_port(self) -> None:
        """Allocate a port if the task requests one. Raise TemporaryError if none is free."""
        if host_tasks.has_chosen_port(self._task):
            self.port = self._ports.allocate(self._task.id)
            self._record_port(self.port)

    def setup_script(self) -> str:
        """Return the script for the task's private network, or raise RejectedError."""
        if not self._networks or len(self._networks) < len(self._task.networks):
            raise RejectedError("private-network: remove the network host, or this option")
        host_ports = options.of_task(self._task).host_port
        return private_network.setup_script(self._networks, self._task.endpoint.ports, host_ports)

    def mounts(self, supervisor_uid: int) -> list[tuple[str, str, bool]]:
        """Return the resolver mounts. If they are unavailable, log a warning and return none."""
        if self._dns_client is None:
            return []
        reason: object = "mounting resolv.conf requires supervisord to run as root"
        if not supervisor_uid:
            try:
                return resolver.write(self._dirs, self._task.id, self._register(self._dns_client))
            except OSError as error:
                reason = error
        extra = fields(task=self._task.id, reason=reason)
        log.warning("starting a host process without service name resolution", extra=extra)
        return []

    def environment(self) -> dict[str, str]:
        """Return the variables that the task needs to resolve service names."""
        return resolver.environment() if self.uses_service_dns else {}

    async def isolate(self, supervisord_url: str) -> None:
        """Restrict the task to its networks and bind addresses, or raise TemporaryError."""
        if self._update_filter and self.is_private:
            await self._update_filter()
            if self._networks:
                await self._wait_for_dns(self._networks[0].gateway)
        elif self._update_filter and (self._task.endpoint.ports or is_isolated(self._task)):
            instance = instance_id(supervisord_url)
            await asyncio.to_thread(self._create_cgroup, instance, self._task.id)
            await self._update_filter()

    def release(self) -> None:
        """Release the port after the task and its directory have been removed."""
        if host_tasks.has_chosen_port(self._task):
            self._ports.release(self._task.id)
            with contextlib.suppress(OSError):
                self._dynamic_ports.remove(self._task.id)

    def _register(self, client: DnsClient) -> str:
        """Identify the task to the DNS server, and return the address that it must query."""
        directory = self._dirs.disk.tasks / self._task.id
        if not self.is_private:
            return self._dns_clients.register_process(directory, client)
        addresses = list(endpoints.addresses(self._task.networks).values())
        self._dns_clients.register(directory, client, addresses)
        return self._networks[0].gateway

    def _record_port(self, port: int) -> None:
        mappings = {
            (address.partition("/")[0], config.target_port): port
            for attachment in self._task.networks
            for address in attachment.addresses
            for config in self._task.endpoint.ports
        }
        try:
            self._dynamic_ports.record(self._task.id, mappings)
        except OSError as error:
            extra = fields(task=self._task.id, reason=error)
            log.warning("failed to record a port; early connections may be refused", extra=extra)


async def maintain_resolvers(link: Link, dirs: TaskDirs, clock: Clock) -> None:
    """Restore the tasks' resolver mounts whenever the host replaces its files, until cancelled."""
    if os.geteuid() != 0:
        return
    watch = contextlib.ExitStack()

    async def reconcile(_is_resync: bool) -> float | None:
        try:
            programs = await link.running()
        except TemporaryError:  # The link reports that supervisord is down.
            return _RETRY_SECONDS
        try:
            watch.close()  # A link may have a new target.
            watch.enter_context(watch_files(resolver.host_files(), loop.wake))
        finally:  # Without inotify, the retries act as a poll.
            errors = [await remount(dirs, status.id, status.pid) for status in programs]
        if error := next(filter(None, errors), ""):
            raise SwarmError(error)
        return None

    action = "restore the DNS settings of host processes"
    loop = ReconcileLoop(action, reconcile, clock, kind=ProblemKind.AGENT)
    with watch:
        await loop.run()


async def remount(dirs: TaskDirs, task_id: str, pid: int) -> str:
    """Restore the resolver mounts of one task, and return an error message or ""."""
    try:
        await asyncio.to_thread(resolver.restore, dirs, task_id, pid)
    except MountError as error:
        return f"task {task_id}: {error}"
    return ""
