"""Keep the other tasks of a service from vouching for a task that is starting.

A manager stops the old task once the new one is running. If the two share an address, the new one
must first show that it gets connections itself, and only its own responses pass its health check.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import replace
from random import Random
from typing import Final, NamedTuple, Protocol

from swarmd import api
from swarmd.api import tasks
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.rules.networking.sockets import Address
from swarmd.rules.settings import options
from workers.agent.executors import health
from workers.agent.executors.errors import GoneError, RejectedError, TemporaryError
from workers.agent.executors.health import HealthCheck, Processes, Result
from workers.agent.tasks import shared_addresses
from workers.agent.tasks.probes import Prober, acceptance
from workers.agent.tasks.probes.acceptance import Acceptor

_MIN_WAIT_SECONDS: Final = 30.0
_LOCATE_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.1
_UNKNOWN_SECONDS: Final = 10.0  # after this long, a connection without a known server counts
_SAMPLES: Final = 20
_SAMPLE_PAUSE_SECONDS: Final = 0.01
_MAX_SERIES_SECONDS: Final = 120.0
_NOT_ACCEPTED: Final = (
    "it accepted no connection on {}: the program must support LISTEN_FDS or --socket-stdin, and a"
    " shell must start it with exec"
)

Locate = Callable[[], Awaitable[Processes]]


class Peer(NamedTuple):
    """Another started task of the same service on this node."""

    task: api.Task
    locate: Locate


class FindPeers(Protocol):
    def __call__(self, task: api.Task, *, all_slots: bool) -> Iterable[Peer]:
        """Return all peers of a task, or only those that keep running until it replaces them."""


class Handover:
    """The start of one task beside its peers."""

    def __init__(
        self, task: api.Task, find_peers: FindPeers, prober: Prober, clock: Clock, rng: Random
    ) -> None:
        self._task = task
        self._find_peers = find_peers
        self._prober = prober
        self._clock = clock
        self._rng = rng
        self._sockets = options.of_task(task).socket
        self._began = clock.monotonic()
        self._has_predecessor = False
        self._ports: frozenset[int] = frozenset()  # those of peers
        self._missing: Collection[int] = ()
        self._reused: Address | None = None

    @property
    def must_wait(self) -> bool:
        return bool(self._ports or (self._sockets and self._has_predecessor))

    @property
    def hint(self) -> str:
        """The likely cause if the task fails now, or ""."""
        if not self._missing:
            return ""
        is_host_process = tasks.is_host_process(self._task)
        return shared_addresses.port_error(self._missing, is_host_process=is_host_process)

    @property
    def may_share(self) -> bool:
        return bool(self._sockets or self._reused)

    def _shared_address(self) -> Address | None:
        """Return the address at which a health command may reach a peer."""
        if self._sockets and not self._reused and any(self._find_peers(self._task, all_slots=True)):
            return self._sockets[0]
        return self._reused

    def schedule(self, check: HealthCheck) -> HealthCheck:
        """Shorten the checks of a starting task that already takes clients from a working one."""
        if self._has_predecessor and self.may_share:
            return replace(check, interval=min(check.interval, check.start_interval))
        return check

    def trusts_unknown(self) -> bool:
        """Return whether a connection counts although its server cannot be identified."""
        is_old = self._clock.monotonic() - self._began >= _UNKNOWN_SECONDS
        return is_old or not any(self._find_peers(self._task, all_slots=True))

    async def inspect_peers(self) -> str:
        """Record the addresses of the peers, and return why the task must not start, or ""."""
        task = self._task
        on_host = any(item.network.spec.annotations.name == "host" for item in task.networks)
        if tasks.belongs_to_job(task) or not (on_host or tasks.is_host_process(task)):
            return ""
        predecessors = {peer.task.id for peer in self._find_peers(task, all_slots=False)}
        self._has_predecessor = bool(predecessors)
        all_slots = shared_addresses.may_check_fixed_port(task)
        for peer in list(self._find_peers(task, all_slots=all_slots)):
            try:
                async with time_limit(_LOCATE_SECONDS):
                    processes = await peer.locate()
            except (GoneError, RejectedError):
                continue
            except TimeoutError as error:
                raise TemporaryError(f"cannot inspect task {tasks.name(peer.task)}") from error
            listeners = await self._prober.listeners(processes)
            ports = shared_addresses.fixed_ports(task, peer.task, listeners, processes.port)
            if peer.task.id not in predecessors:
                ports = shared_addresses.checked_ports(task, ports)
            elif path := shared_addresses.contested_path(
                task, peer.task, listeners, processes.port
            ):
                return shared_addresses.path_error(path)
            self._missing = self._ports = self._ports | ports
        return ""

    async def wait_reachable(self, locate: Locate) -> str:
        """Wait until the started task can get connections. Return an error if it takes too long."""
        check = health.schedule(self._task.spec.container.healthcheck)
        seconds = max(_MIN_WAIT_SECONDS, check.start_period + check.retries * check.interval)
        self._began = self._clock.monotonic()
        try:
            async with time_limit(seconds):
                await self._wait_listening(locate)
                if self._sockets and self._has_predecessor:
                    await self._wait_accepting(await locate(), self._sockets[0])
        except TimeoutError:
            cause = self.hint or _NOT_ACCEPTED.format(*self._sockets or ["its sockets"])
            return f"task: not ready after {seconds:g}s: {cause}"
        return ""

    async def run_command(self, command: health.Probe, locate: Locate) -> Result:
        """Run a health command, and repeat it while a peer could have sent all responses.

        The node cannot tell who accepts a command's connection. It mixes the runs at random with
        connections of its own: once the task has accepted n of those, the chance that it has
        answered no run is 2 ** -n.
        """
        address = self._shared_address()
        result = await command()
        if not result.passed or (address := address or self._shared_address()) is None:
            return result
        task, accepted = await locate(), 0
        try:
            async with time_limit(_MAX_SERIES_SECONDS):
                while accepted < _SAMPLES and result.passed:
                    await self._wait_accepting(task, address)
                    await asyncio.sleep(_SAMPLE_PAUSE_SECONDS)
                    if self._rng.getrandbits(1):
                        result = await command()
                    else:
                        accepted += await self._sample(task, address)
        except TimeoutError:
            output = f"other tasks could have answered on {address}: use --health-http"
            return Result(passed=False, output=output)
        return result

    async def _wait_listening(self, locate: Locate) -> None:
        while self._missing:
            processes = await locate()
            own = await self._prober.listeners(processes)
            if processes.has_own_network:
                self._missing = ()
                return
            self._missing = shared_addresses.missing_ports(
                self._task, self._ports, own, processes.port
            )
            self._reused = shared_addresses.shared_port(self._task, self._ports, own)
            if self._missing:
                await self._clock.sleep(_POLL_SECONDS)

    async def _wait_accepting(self, task: Processes, address: Address) -> None:
        while True:
            with contextlib.suppress(OSError):
                client = await acceptance.connect_to_task(
                    task, address, trusts_unknown=self.trusts_unknown
                )
                return acceptance.hang_up(client)
            await self._clock.sleep(_POLL_SECONDS)

    async def _sample(self, task: Processes, address: Address) -> bool:
        try:
            client, acceptor = await acceptance.connect_once(task, address)
        except OSError:
            return False
        acceptance.hang_up(client)
        return acceptor is Acceptor.TASK or (acceptor is Acceptor.UNKNOWN and self.trusts_unknown())
