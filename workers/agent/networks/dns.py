"""Decide which process answers this node's DNS queries.

Tasks need a server that outlasts the agent, which costs a process. If no task uses it, the agent
answers the host's other programs itself.
"""

import contextlib
import enum
from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.concurrency import background, wait_event
from swarmd.rules.networking.private_networks import shares_host_network
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dns_scope import dns_client_for
from swarmd.state.state_dir import StateDir
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.routing import Routing
from workers.common.reconcile import Failures

_RECHECK_SECONDS: Final = 10.0  # The removal of a finished task does not change the routing view.
_RETRY_SECONDS: Final = 1.0


class _Server(enum.Enum):
    NONE = enum.auto()
    AGENT = enum.auto()
    PROCESS = enum.auto()


class NodeDns:
    """The choice of the server, and the agent's own."""

    def __init__(
        self, routing: Routing, state_dir: StateDir, host: NetworkHost, clock: Clock
    ) -> None:
        self._routing = routing
        self._clients = DnsClients(state_dir, reads_disk=False)
        self._host = host
        self._clock = clock

    async def run(self, request_process: Callable[[bool], None]) -> None:
        """Report whether the node needs the DNS process, and replace it if not, until cancelled."""
        previous, server = None, await self._wait_change(None)
        while True:
            request_process(server is _Server.PROCESS)
            async with contextlib.AsyncExitStack() as stack:
                if server is _Server.AGENT:
                    await stack.enter_async_context(background(self._serve(previous)))
                previous, server = server, await self._wait_change(server)

    async def _wait_change(self, current: _Server | None) -> _Server:
        seconds = _RECHECK_SECONDS if current is _Server.PROCESS else None
        while (server := self._choose()) is None or server is current:
            await wait_event(self._routing.snapshot.next, self._clock, seconds)
        return server

    def _choose(self) -> _Server | None:
        """Return the server that the node needs, or None if that is not known yet."""
        saved, node_id = self._routing.snapshot.value, self._routing.view.value.node_id
        # Every capable node attaches to ingress at startup, but most have no services.
        is_attached = any(node.id == node_id for node in saved.nodes)
        if not (is_attached and (saved.services or saved.tasks or saved.starting_tasks)):
            return _Server.NONE if saved.complete else None
        has_client = any(_is_client(task) for task, _ in self._routing.task_pids())
        # A new agent has the registrations before it has loaded its tasks.
        return _Server.PROCESS if has_client or self._clients.any_registered() else _Server.AGENT

    async def _serve(self, previous: _Server | None) -> None:
        if previous is _Server.PROCESS:  # It has the port and the rules until it exits.
            await self._clock.sleep(_RETRY_SECONDS)
        with Failures("run the DNS server", self._clock) as failures:
            while True:
                try:
                    failures.clear_unless_repeated()
                    await self._host.serve_dns(self._routing.snapshot, self._clients, self._clock)
                except Exception as error:  # noqa: BLE001 - must not stop the supervision of tasks
                    failures.add(error)
                await self._clock.sleep(_RETRY_SECONDS)


def _is_client(task: api.Task) -> bool:
    """Return whether the task's resolver configuration names this node's server."""
    return dns_client_for(task) is not None if shares_host_network(task) else bool(task.networks)
