"""What a manager tells Prometheus: the cluster, each service, and this process.

The names of swarm_manager_… are SwarmKit's. Gauges are read from the store when they are asked for;
what is counted, is counted from the start of this manager on, as Prometheus expects of a process.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import make_wsgi_app
from prometheus_client.registry import Collector

from swarmd import api
from swarmd.api import breakers, labels, network_addresses, networks, services, tasks
from swarmd.clock import iter_cooperatively
from swarmd.store import Created, Deleted, ReadTx, Select, Store, Updated, Watcher
from workers.manager.ipam import address_pool

_KINDS: Final = ("services", "networks", "secrets", "configs")
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_TASKS_A_TURN: Final = 2_000
_PATHS: Final = frozenset({"/metrics", "/metrics/", "/", ""})  # the bare address is in scripts


def metrics_app(store: Store, loop: asyncio.AbstractEventLoop, counters: "ServiceCounters") -> Any:
    """A WSGI application with the metrics of process and store, at /metrics and at /."""
    registry = CollectorRegistry()
    for make in (ProcessCollector, PlatformCollector, GCCollector):
        make(registry=registry)
    registry.register(StoreCollector(store, loop, counters))
    metrics = make_wsgi_app(registry)

    def app(environ: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        if environ["PATH_INFO"] in _PATHS:
            answer: Iterable[bytes] = metrics(environ, start)
            return answer
        start("404 Not Found", [("Content-Type", "text/plain; charset=utf-8")])
        return [b"nothing is here: the metrics are at /metrics\n"]

    return app


class ServiceCounters:
    """Counts what happens to each service's tasks while it runs; forgets services that go."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.failures: Counter[tuple[str, str]] = Counter()
        """By service and exit code; no code is told of a task that never ran."""
        self.restarts: Counter[str] = Counter()
        """By service."""

    async def run(self) -> None:
        """Count until cancelled."""
        await self._store.follow(
            self._follow,
            Select(api.Task, actions={Created}, where=_is_restart),
            Select(api.Task, actions={Updated}, where=_has_failed),
            Select(api.Service, actions={Deleted}),
        )

    async def _follow(self, watcher: Watcher) -> None:
        """What happens while the watcher is overrun is not counted."""
        async for events in watcher:
            for event in events:
                self._count(event)

    def _count(self, event: Any) -> None:
        if isinstance(event, Deleted):
            self._forget(event.object.id)
        elif isinstance(event, Created):
            self.restarts[event.object.service_id] += 1
        elif isinstance(event, Updated):
            code = event.object.status.container.exit_code
            self.failures[event.object.service_id, str(code or "")] += 1

    def _forget(self, service_id: str) -> None:
        self.restarts.pop(service_id, None)
        for key in [key for key in self.failures if key[0] == service_id]:
            del self.failures[key]


class StoreCollector(Collector):
    """What the cluster holds, and how each service does."""

    def __init__(
        self, store: Store, loop: asyncio.AbstractEventLoop, counters: ServiceCounters
    ) -> None:
        self._store = store
        self._loop = loop
        self._counters = counters

    def describe(self) -> Iterable[Metric]:
        """No metrics in advance: the registry need not ask the store at registration."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Asked in a thread; the store is read in its own loop."""
        future = asyncio.run_coroutine_threadsafe(self._look(), self._loop)
        yield from future.result(timeout=10)

    async def _look(self) -> list[Metric]:
        tx = self._store.view()
        states, running, wanted = Counter[int](), Counter[str](), Counter[str]()
        async for task in iter_cooperatively(tx.tasks.find(), _TASKS_A_TURN):
            states[task.status.state] += 1
            running[task.service_id] += tasks.is_running(task)
            wanted[task.service_id] += tasks.is_wanted_job(task) and not tasks.is_terminal(task)
        found = [*self._cluster(tx, states), *self._room(), *_networks(tx)]
        return [*found, *self._services(tx, running, wanted)]

    def _cluster(self, tx: ReadTx, states: Counter[int]) -> Iterator[Metric]:
        for kind in _KINDS:
            told = f"How many {kind} the cluster has."
            yield GaugeMetricFamily(f"swarm_manager_{kind}_total", told, len(getattr(tx, kind)))
        yield _by_state(
            "swarm_manager_tasks_total",
            "How many tasks are in that state, past ones included as long as they are kept.",
            api.TaskState,
            states,
        )
        yield _by_state(
            "swarm_manager_nodes",
            "How many nodes are in that state.",
            api.NodeStatus.State,
            Counter(one.status.state for one in tx.nodes.find()),
        )
        told = "The version of the last transaction: it grows with every change."
        yield GaugeMetricFamily("swarm_store_version", told, self._store.version)
        told = "1 if this manager is the leader, else 0."
        leads = self._store.lease.held
        yield GaugeMetricFamily("swarm_manager_leader", told, leads)

    def _room(self) -> Iterator[Metric]:
        """Where it has an end."""
        room = self._store.quota_usage
        if room.quota:
            told = "How large the managers' store may get."
            yield GaugeMetricFamily("swarm_store_quota_bytes", told, room.quota)
            told = "How much of the quota is in use."
            yield GaugeMetricFamily("swarm_store_used_bytes", told, room.used)
            told = "0: ample; 1: what users keep must not grow; 2: no new tasks either."
            yield GaugeMetricFamily("swarm_store_full", told, room.level)

    def _services(
        self, tx: ReadTx, running: Counter[str], wanted: Counter[str]
    ) -> Iterator[Metric]:
        named = ["service"]
        desired = GaugeMetricFamily(
            "swarm_service_replicas_desired",
            "How many tasks of the service are to run now; none of a job that is done.",
            labels=named,
        )
        runs = GaugeMetricFamily(
            "swarm_service_replicas_running", "How many tasks of the service run.", labels=named
        )
        held = GaugeMetricFamily(
            "swarm_service_held",
            "1 while the service is held, as its tasks die everywhere alike (docs/operations/troubleshooting.md).",
            labels=named,
        )
        restarts = CounterMetricFamily(
            "swarm_service_restarts",
            "Tasks that replaced an ended one, since this manager started.",
            labels=named,
        )
        failures = CounterMetricFamily(
            "swarm_service_task_failures",
            "Tasks that failed, by exit code, since this manager started; no code: it never ran.",
            labels=[*named, "exit_code"],
        )
        names = {one.id: one.spec.annotations.name for one in tx.services.find()}
        for service in tx.services.find():
            name = [names[service.id]]
            replicated = services.is_replicated(service)
            replicas = service.spec.replicated.replicas if replicated else wanted[service.id]
            desired.add_metric(name, replicas)
            runs.add_metric(name, running[service.id])
            held.add_metric(name, breakers.suspends(tx.breakers.get(service.id), service))
            restarts.add_metric(name, self._counters.restarts[service.id])
        for (service_id, code), count in self._counters.failures.items():
            if service_id in names:
                failures.add_metric([names[service_id], code], count)
        yield from (desired, runs, held, restarts, failures)


def _networks(tx: ReadTx) -> Iterator[Metric]:
    """How full each is whose addresses the managers give."""
    used = GaugeMetricFamily(
        "swarm_network_addresses_used", "Addresses of the network in use.", labels=["network"]
    )
    size = GaugeMetricFamily(
        "swarm_network_addresses", "Addresses that the network has.", labels=["network"]
    )
    for one in filter(networks.spans_nodes, tx.networks.find()):
        name = [one.spec.annotations.name]
        used.add_metric(name, address_pool.count_used(tx, one.id))
        size.add_metric(name, network_addresses.size(one))
    yield from (used, size)


def _by_state(name: str, told: str, states: Any, counts: Counter[int]) -> GaugeMetricFamily:
    """A line for every state there is, also where nothing is in it."""
    family = GaugeMetricFamily(name, told, labels=["state"])
    for value in dict.fromkeys([*states.values(), *counts]):
        known = value in states.values()
        family.add_metric([states.Name(value).lower() if known else str(value)], counts[value])
    return family


def _is_restart(event: Any) -> bool:
    return labels.RESTART_ATTEMPT in event.object.annotations.labels


def _has_failed(event: Any) -> bool:
    state = event.object.status.state
    return state in _FAILED and state != event.old.status.state
