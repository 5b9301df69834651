"""The Prometheus endpoint of a node, and the metrics of the node's own tasks."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import make_wsgi_app
from prometheus_client.registry import Collector

from swarmd import api
from swarmd.features.task_usage import Sample, read_tasks
from workers.common.wsgi import App

LocalTasks = Callable[[], Iterable[tuple[api.Task, api.TaskStatus]]]
_PATHS: Final = frozenset({"/metrics", "/metrics/", "/", ""})  # existing scripts scrape the root
_LABELS: Final = ("service", "slot", "task_id")


def create_app(*collectors: Collector) -> App:
    """Return a WSGI application that serves the metrics at /metrics and /."""
    registry = CollectorRegistry()
    for standard in (ProcessCollector, PlatformCollector, GCCollector):
        standard(registry=registry)
    for collector in collectors:
        registry.register(collector)
    metrics = make_wsgi_app(registry)

    def app(environ: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        if environ["PATH_INFO"] in _PATHS:
            body: Iterable[bytes] = metrics(environ, start)
            return body
        start("404 Not Found", [("Content-Type", "text/plain; charset=utf-8")])
        return [b"not found: the metrics are at /metrics\n"]

    return app


class TaskCollector(Collector):
    """A Prometheus collector for the resource use of this node's tasks."""

    def __init__(self, local_tasks: LocalTasks, loop: asyncio.AbstractEventLoop) -> None:
        self._local_tasks = local_tasks
        self._loop = loop

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that registration does not trigger a collection."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """List the tasks on the event loop, then measure them in the calling HTTP thread."""
        tasks = asyncio.run_coroutine_threadsafe(self._list(), self._loop).result(timeout=10)
        samples = read_tasks(tasks)
        return task_metrics((task, samples[task.id]) for task, _ in tasks if task.id in samples)

    async def _list(self) -> list[tuple[api.Task, api.TaskStatus]]:
        return list(self._local_tasks())


def task_metrics(samples: Iterable[tuple[api.Task, Sample]]) -> Iterator[Metric]:
    """Yield the metrics of the tasks."""

    def gauge(name: str, help_text: str) -> GaugeMetricFamily:
        return GaugeMetricFamily(f"swarm_task_{name}", help_text, labels=_LABELS)

    cpu = CounterMetricFamily(
        "swarm_task_cpu_seconds", "CPU time used by a task on this node.", labels=_LABELS
    )
    memory = gauge("memory_bytes", "Memory used by a task, without inactive page cache.")
    limit = gauge("memory_limit_bytes", "Memory limit of a task, if it has one.")
    processes = gauge("processes", "Number of processes in a task.")
    started = gauge("start_time_seconds", "Unix time at which a task's main process started.")
    restarts = gauge("restarts", "Number of restarts of a task's replica since its last update.")
    for task, sample in samples:
        labels = [task.service_annotations.name, str(task.slot or ""), task.id]
        cpu.add_metric(labels, sample.cpu_seconds)
        memory.add_metric(labels, sample.memory_bytes)
        if task.spec.resources.limits.memory_bytes:
            limit.add_metric(labels, task.spec.resources.limits.memory_bytes)
        processes.add_metric(labels, sample.processes)
        started.add_metric(labels, round(sample.started_at, 2))
        restarts.add_metric(labels, sample.restarts)
    yield from (cpu, memory, limit, processes, started, restarts)
