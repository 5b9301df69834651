"""Prometheus metrics for the cluster, its services and the manager process.

The swarm_manager_* names match SwarmKit's. Gauges are read from the store on each scrape. Counters
start at zero when the manager starts, as Prometheus expects.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmd import api
from swarmd.api import networks
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import breakers
from swarmd.rules.networking import network_addresses
from swarmd.rules.replicas.failures import is_restart
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.scheduling import node_problems
from swarmd.store import Created, Deleted, ReadTx, Select, Store, Updated, Watcher, by
from workers.common.metrics import TaskCollector, create_app
from workers.common.wsgi import App
from workers.manager.common.guard import Guard
from workers.manager.common.ipam import address_pool
from workers.manager.reports.states import StateCache

_KINDS: Final = ("services", "networks", "secrets", "configs")
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_TASKS_PER_ITERATION: Final = 2_000


def metrics_app(
    store: Store, loop: asyncio.AbstractEventLoop, counters: "ServiceCounters", node_id: str = ""
) -> App:
    """Return a WSGI application with the metrics of the cluster and of this node's tasks."""

    def local_tasks() -> list[tuple[api.Task, api.TaskStatus]]:
        return [(task, task.status) for task in store.view().tasks.find(by.node(node_id))]

    return create_app(StoreCollector(store, loop, counters), TaskCollector(local_tasks, loop))


class ServiceCounters:
    """Task failure and restart counters for the existing services."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.failures: Counter[tuple[str, str]] = Counter()
        """Counts by service ID and exit code. The code is empty if the task never ran."""
        self.restarts: Counter[str] = Counter()
        """Counts by service ID."""

    async def run(self) -> None:
        """Count until cancelled."""
        await self._store.follow(
            self._follow,
            Select(api.Task, actions={Created}, where=lambda event: is_restart(event.object)),
            Select(api.Task, actions={Updated}, where=_has_failed),
            Select(api.Service, actions={Deleted}),
        )

    async def _follow(self, watcher: Watcher) -> None:
        """Count events. Those lost in a watch overflow are not counted."""
        async for events in watcher:
            for event in events:
                self._count(event)

    def _count(self, event: Any) -> None:
        if isinstance(event, Deleted):
            self._remove_service(event.object.id)
        elif isinstance(event, Created):
            self.restarts[event.object.service_id] += 1
        elif isinstance(event, Updated):
            code = event.object.status.container.exit_code
            self.failures[event.object.service_id, str(code or "")] += 1

    def _remove_service(self, service_id: str) -> None:
        self.restarts.pop(service_id, None)
        for key in [key for key in self.failures if key[0] == service_id]:
            del self.failures[key]


class StoreCollector(Collector):
    """A Prometheus collector for cluster and service metrics."""

    def __init__(
        self, store: Store, loop: asyncio.AbstractEventLoop, counters: ServiceCounters
    ) -> None:
        self._store = store
        self._loop = loop
        self._counters = counters
        self._states = StateCache(store)

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that registration does not trigger a collection."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Collect the metrics on the store's event loop. This is called from an HTTP thread."""
        future = asyncio.run_coroutine_threadsafe(self._collect(), self._loop)
        yield from future.result(timeout=10)

    async def _collect(self) -> list[Metric]:
        tx = self._store.view()
        states = Counter[int]()
        async for task in iter_cooperatively(tx.tasks.find(), _TASKS_PER_ITERATION):
            states[task.status.state] += 1
        guard = Guard("Metrics", self._store)
        metrics = [
            *self._cluster_metrics(tx, states),
            *self._quota_metrics(),
            *_node_metrics(tx),
            *_network_metrics(tx, guard),
            *_job_metrics(tx),
        ]
        return [*metrics, *self._service_metrics(await self._states.read(time.time()))]

    def _cluster_metrics(self, tx: ReadTx, states: Counter[int]) -> Iterator[Metric]:
        for kind in _KINDS:
            help_text = f"Number of {kind} in the cluster."
            yield GaugeMetricFamily(
                f"swarm_manager_{kind}_total", help_text, len(getattr(tx, kind))
            )
        yield _state_gauge(
            "swarm_manager_tasks_total",
            "Number of tasks by state, including the retained task history.",
            api.TaskState,
            states,
        )
        yield _state_gauge(
            "swarm_manager_nodes",
            "Number of nodes by state.",
            api.NodeStatus.State,
            Counter(node.status.state for node in tx.nodes.find()),
        )
        help_text = "Version of the last store transaction. Increases with every change."
        yield GaugeMetricFamily("swarm_store_version", help_text, self._store.version)
        help_text = "1 if this manager is the leader, 0 otherwise."
        is_leader = self._store.lease.held
        yield GaugeMetricFamily("swarm_manager_leader", help_text, is_leader)
        help_text = "1 if rescheduling is paused after a mass failure, 0 otherwise."
        yield GaugeMetricFamily("swarm_rescheduling_paused", help_text, bool(tx.pauses.find()))
        help_text = "Number of alerts that a webhook or command has not accepted yet."
        yield GaugeMetricFamily("swarm_alerts_queued", help_text, len(tx.deliveries))

    def _quota_metrics(self) -> Iterator[Metric]:
        """Yield the quota metrics if the store has a quota."""
        usage = self._store.quota_usage
        if usage.quota:
            help_text = "Maximum size of the store in bytes."
            yield GaugeMetricFamily("swarm_store_quota_bytes", help_text, usage.quota)
            help_text = "Bytes of the store quota in use."
            yield GaugeMetricFamily("swarm_store_used_bytes", help_text, usage.used)
            help_text = "0: normal; 1: user data cannot grow; 2: new tasks are rejected too."
            yield GaugeMetricFamily("swarm_store_full", help_text, usage.level)

    def _service_metrics(self, summaries: list[Summary]) -> Iterator[Metric]:
        label_names = ["service"]
        desired = GaugeMetricFamily(
            "swarm_service_replicas_desired",
            "Desired number of running tasks. 0 for a completed job.",
            labels=label_names,
        )
        running_gauge = GaugeMetricFamily(
            "swarm_service_replicas_running",
            "Number of running tasks that are not unhealthy, terminating or on a down node.",
            labels=label_names,
        )
        suspended = GaugeMetricFamily(
            "swarm_service_held",
            "1 if the circuit breaker has suspended the service, 0 otherwise.",
            labels=label_names,
        )
        restarts = CounterMetricFamily(
            "swarm_service_restarts",
            "Number of task restarts since this manager started.",
            labels=label_names,
        )
        failures = CounterMetricFamily(
            "swarm_service_task_failures",
            "Task failures since this manager started. exit_code is empty if the task never ran.",
            labels=[*label_names, "exit_code"],
        )
        state = GaugeMetricFamily(
            "swarm_service_state",
            "1 for the service's current state.",
            labels=[*label_names, "state"],
        )
        names = {summary.service.id: summary.name for summary in summaries}
        for summary in summaries:
            service, name = summary.service, [summary.name]
            state.add_metric([*name, summary.state], 1)
            desired.add_metric(name, summary.desired)
            running_gauge.add_metric(name, summary.running)
            suspended.add_metric(name, breakers.suspends(summary.facts.breaker, service))
            restarts.add_metric(name, self._counters.restarts[service.id])
        for (service_id, code), count in self._counters.failures.items():
            if service_id in names:
                failures.add_metric([names[service_id], code], count)
        yield from (state, desired, running_gauge, suspended, restarts, failures)


def _node_metrics(tx: ReadTx) -> Iterator[Metric]:
    degraded = sum(map(node_problems.is_degraded, tx.nodes.find()))
    help_text = "Number of nodes that cannot run tasks normally."
    yield GaugeMetricFamily("swarm_nodes_degraded", help_text, degraded)
    problems = GaugeMetricFamily(
        "swarm_node_problem",
        "1 for each problem or warning that a node reports.",
        labels=["node", "node_id", "kind"],
    )
    for node in tx.nodes.find():
        for kind in node_problems.of(node):
            problems.add_metric([node.description.hostname, node.id, kind], 1)
    yield problems


def _network_metrics(tx: ReadTx, guard: Guard) -> Iterator[Metric]:
    """Yield the address usage of the networks whose addresses the managers allocate."""
    used = GaugeMetricFamily(
        "swarm_network_addresses_used", "Number of allocated IP addresses.", labels=["network"]
    )
    size = GaugeMetricFamily(
        "swarm_network_addresses", "Number of allocatable IP addresses.", labels=["network"]
    )
    for network in filter(networks.spans_nodes, tx.networks.find()):
        name = [network.spec.annotations.name]
        with guard:
            used.add_metric(name, address_pool.count_used(tx, network.id))
            size.add_metric(name, network_addresses.size(network))
    yield from (used, size)


def _job_metrics(tx: ReadTx) -> Iterator[Metric]:
    succeeded = GaugeMetricFamily(
        "swarm_job_last_success_timestamp_seconds",
        "Unix time at which the last successful run of a scheduled job ended. 0 if there is none.",
        labels=["service"],
    )
    for service in filter(runs.has_schedule, tx.services.find()):
        succeeded.add_metric([service.spec.annotations.name], runs.read(service).succeeded_at)
    yield succeeded


def _state_gauge(name: str, help_text: str, states: Any, counts: Counter[int]) -> GaugeMetricFamily:
    """Return a gauge with a sample for every state, including those with a count of zero."""
    family = GaugeMetricFamily(name, help_text, labels=["state"])
    for value in dict.fromkeys([*states.values(), *counts]):
        known = value in states.values()
        family.add_metric([states.Name(value).lower() if known else str(value)], counts[value])
    return family


def _has_failed(event: Any) -> bool:
    state = event.object.status.state
    return state in _FAILED and state != event.old.status.state
