"""A simulated manager: the real components on a store that records the author of each change."""

import asyncio
import copy
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import cached_property, partial
from random import Random
from typing import Any, Final, Protocol, TypeVar

from swarmd import api
from swarmd.common.concurrency import OwnedTasks
from swarmd.errors import SwarmError
from swarmd.store import Store, WriteTx
from swarmd.store.faults import Faults
from workers.manager.control.handlers import Context
from workers.manager.control.server import ControlServicer
from workers.manager.deployments.runner import DeploymentRunner
from workers.manager.dispatcher.server import Dispatcher
from workers.manager.features.data.node_client import NodeClient
from workers.manager.features.data.server import DataApi
from workers.manager.features.discovery.server import DiscoveryApi
from workers.manager.membership.leadership import Component, Leadership
from workers.manager.reports.alerts.monitor import AlertMonitor
from workers.manager.wiring.components import leader_components
from workers.simulation.clock import SimulatedClock
from workers.simulation.deployment_checks import DeploymentChecker
from workers.simulation.disk import Disk, SimulatedBackend
from workers.simulation.fakes.data_calls import SimulatedRelay
from workers.simulation.ledger import Ledger, Origin
from workers.simulation.network import Network, Server
from workers.simulation.node_loss import ChangeChecker
from workers.simulation.timetable import DueTimes

T = TypeVar("T")
ACTOR: Final[ContextVar[str]] = ContextVar("actor", default="user")
_REQUEST: Final[ContextVar[Origin]] = ContextVar("request", default=None)
ComponentFactory = Callable[..., Sequence[Component]]


class Observer(Protocol):
    """A receiver for the manager's store changes."""

    def on_load(self, store: Store) -> None:
        """Handle a new manager's store after it is loaded from disk."""

    def on_change(self, actor: str, events: Sequence[Any]) -> None:
        """Record an actor's change before it is committed."""

    def report_violation(self, invariant: str, message: str) -> None:
        """Record that an invariant does not hold."""

    async def follow(self, store: Store) -> None:
        """Check each commit until cancelled."""


class ObservedFaults(Faults):
    """Treats each exception that a component survives as a violation: no object is invalid."""

    observer: Observer

    def report(self, component: str, error: BaseException) -> bool:
        self.observer.report_violation("alive", f"{component} failed: {error!r}")
        return super().report(component, error)


class ObservedStore(Store):
    """A store that reports each change and its actor to an observer."""

    observer: Observer
    deployment_checker: DeploymentChecker
    ledger: Ledger

    @cached_property
    def _loss_checker(self) -> ChangeChecker:
        return ChangeChecker()

    async def update(self, change: Callable[[WriteTx], T]) -> T:
        return await super().update(self._observe(change))

    async def batch(self, changes: Sequence[Callable[[WriteTx], T]]) -> list[T | SwarmError]:
        return await super().batch(list(map(self._observe, changes)))

    def _observe(self, change: Callable[[WriteTx], T]) -> Callable[[WriteTx], T]:
        return partial(self._apply_and_report, change, ACTOR.get(), _REQUEST.get())

    def _apply_and_report(
        self, change: Callable[[WriteTx], T], actor: str, request: Origin, tx: WriteTx
    ) -> T:
        before = len(tx.events)
        result = change(tx)
        events = tx.events[before:]
        self.observer.on_change(actor, events)
        for violation in (
            *self._loss_checker.check(tx, events),
            *self.deployment_checker.check(tx, events, actor),
            *self.ledger.check(tx, events, request),
        ):
            self.observer.report_violation(*violation)
        return result


class ObservedControl(ControlServicer):
    """A control API that lets the ledger see what a client has asked for."""

    async def UpdateService(  # noqa: N802
        self, request: api.UpdateServiceRequest, context: Context
    ) -> api.UpdateServiceResponse:
        token = _REQUEST.set(copy.deepcopy(request))
        try:
            return await super().UpdateService(request, context)
        finally:
            _REQUEST.reset(token)


class NamedComponent:
    """A wrapper that attributes a component's store changes to its class name."""

    def __init__(self, component: Component) -> None:
        self._component = component
        self._name = type(component).__name__

    async def run(self) -> None:
        ACTOR.set(self._name)
        await self._component.run()


class NoMembers:
    """Manager membership for a cluster whose only manager has no node object."""

    def status(self, node_id: str) -> api.ManagerStatus | None:  # noqa: ARG002
        return None

    def why_single_manager(self) -> str:
        return "the simulation has only one manager"


def _unwrap(error: BaseException | None) -> BaseException | None:
    """Return the first exception inside nested exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


class SimulatedManager:
    """A restartable manager. Each `start` creates a new leader on the same disk."""

    def __init__(
        self,
        *,
        disk: Disk,
        network: Network,
        observer: Observer,
        rng: Random,
        on_exit: Callable[[BaseException | None], None],
    ) -> None:
        """Create a manager. `on_exit` receives its exception, or None for an injected crash."""
        self.disk = disk
        self.clock = SimulatedClock()
        self.control: ControlServicer | None = None
        self.store: Store | None = None
        self.starts = 0
        self.components: ComponentFactory = leader_components
        self.deployment_checker = DeploymentChecker()
        self.ledger = Ledger(DueTimes(self.clock, disk))
        self._network = network
        self._observer = observer
        self._rng = rng
        self._on_exit = on_exit
        self._processes = OwnedTasks()
        self._backend: SimulatedBackend | None = None
        self._running: asyncio.Task[None] | None = None

    @property
    def is_up(self) -> bool:
        return self._running is not None

    def start(self) -> None:
        """Start the manager, unless it is already running."""
        if self._running is None:
            self.starts += 1
            work = self._run(SimulatedBackend(self.disk, self.crash))
            self._running = self._processes.start(work, name="manager")
            self._running.add_done_callback(self._handle_exit)

    def crash(self) -> None:
        """Kill the manager abruptly."""
        running, self._running = self._running, None
        if running is None:
            return
        self._disconnect()
        running.cancel()
        self._on_exit(None)

    def _disconnect(self) -> None:
        self.control = self.store = None
        if self._backend is not None:
            self._backend.crashed = True
        if self._network.server is not None:
            self._network.server.close()
            self._network.server = None

    def _handle_exit(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and task.exception() is not None and self._running is task:
            self._on_exit(_unwrap(task.exception()))

    async def _run(self, backend: SimulatedBackend) -> None:
        self._backend = backend
        store = ObservedStore(backend, self.clock)
        store.faults = faults = ObservedFaults(store.view(), self.clock)
        store.observer = faults.observer = self._observer
        store.deployment_checker, store.ledger = self.deployment_checker, self.ledger
        self.ledger.due_times.led_since = self.clock.monotonic()
        async with store:
            self._observer.on_load(store)
            self.store = store
            dispatcher = Dispatcher(store, self.clock, self._rng)
            discovery = DiscoveryApi(store, self.clock)
            relay = SimulatedRelay(store, self.clock, self._rng)
            relay.network = self._network
            data = DataApi(store, NodeClient(relay), self.clock, self._rng)
            self._network.server = Server((dispatcher, dispatcher.node_loss, discovery, data))
            self.control = ObservedControl(store, self.clock, self._rng, NoMembers())
            leadership = Leadership(
                store, partial(self._components, store, dispatcher, data, self.control)
            )
            async with asyncio.TaskGroup() as group:
                group.create_task(self._observer.follow(store))
                group.create_task(discovery.run())
                group.create_task(leadership.run())

    def _components(
        self, store: Store, dispatcher: Dispatcher, data: DataApi, control: ControlServicer
    ) -> Sequence[Component]:
        parts = self.components(store, self.clock, self._rng, dispatcher)
        runner = DeploymentRunner(store, self.clock, self._rng, control.remove_object)
        alerts = AlertMonitor(store, self.clock, self._rng)
        return [NamedComponent(part) for part in (*parts, runner, data.mover, alerts)]
