"""Tests for the Prometheus metrics."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from swarmd import api
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.task_labels import TaskLabel
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from tests.support.objects.impaired_tasks import impaired_tasks
from workers.common.wsgi import with_head
from workers.manager.reports.monitoring.metrics import ServiceCounters, metrics_app

State = api.TaskState


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


@pytest.fixture
async def app(store: Store) -> AsyncIterator[Any]:
    counters = ServiceCounters(store)
    running = asyncio.create_task(counters.run())
    await asyncio.sleep(0)
    yield with_head(metrics_app(store, asyncio.get_running_loop(), counters))
    running.cancel()


async def request(app: Any, path: str, method: str = "GET") -> tuple[str, dict[str, str], str]:
    response: list[Any] = []
    environ = {"PATH_INFO": path, "REQUEST_METHOD": method}
    body = await asyncio.to_thread(app, environ, lambda *args: response.extend(args))
    return response[0], dict(response[1]), b"".join(body).decode()


async def metrics(app: Any) -> dict[tuple[str, ...], float]:
    """Return the samples, keyed by metric name and label values in label name order."""
    _, _, text = await request(app, "/metrics")
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


async def test_service_replica_gauges(store: Store, app: Any) -> None:
    web = builders.service("web", replicas=3)
    agents = builders.service("agents")
    agents.spec.ClearField("replicated")
    getattr(agents.spec, "global").SetInParent()
    running = [builders.task(service, state=State.RUNNING) for service in (web, web, agents)]
    starting = builders.task(agents, state=State.PREPARING, node_id="other")
    down, impaired = impaired_tasks(web)
    await store_helpers.add(store, web, agents, *running, starting, down, *impaired)
    samples = await metrics(app)
    assert 3 == samples["swarm_service_replicas_desired", "web"]
    assert 2 == samples["swarm_service_replicas_running", "web"]
    assert 2 == samples["swarm_service_replicas_desired", "agents"]
    assert 1 == samples["swarm_service_replicas_running", "agents"]
    assert 0 == samples["swarm_service_held", "web"]
    assert 2 == samples["swarm_manager_services_total",]
    assert 6 == samples["swarm_manager_tasks_total", "running"]


async def test_counters_survive_task_deletion(store: Store, app: Any) -> None:
    def fail(task: api.Task) -> None:
        task.status.state = State.FAILED
        task.status.container.exit_code = 3

    def reject(task: api.Task) -> None:
        task.status.state = State.REJECTED

    web = builders.service('we"b\n')
    failing, missing = (builders.task(web, state=State.RUNNING) for _ in range(2))
    restarted = builders.task(web, annotations={"labels": {TaskLabel.RESTART_ATTEMPT.key: "1"}})
    await store_helpers.add(store, web, failing, missing, restarted)
    await store_helpers.edit(store, failing, fail)
    await store_helpers.edit(store, missing, reject)
    await store.update(lambda tx: tx.tasks.delete(failing.id))
    await asyncio.sleep(0)
    samples = await metrics(app)
    name = web.spec.annotations.name
    assert 1 == samples["swarm_service_task_failures_total", "3", name]
    assert 1 == samples["swarm_service_task_failures_total", "", name]
    assert 1 == samples["swarm_service_restarts_total", name]
    await store.update(lambda tx: tx.services.delete(web.id))
    assert not any(name in key for key in await metrics(app))


async def test_circuit_breaker_gauge(store: Store, app: Any) -> None:
    web = builders.service("web")
    web.spec_version.index = 4
    breaker = Breaker(id=web.id, state=Breaker.State.OPEN, spec_version=4)
    await store_helpers.add(store, web)
    await store.update(lambda tx: tx.breakers.create(breaker))
    assert 1 == (await metrics(app))["swarm_service_held", "web"]


async def test_network_address_gauges(store: Store, app: Any) -> None:
    config = {"subnet": "10.9.0.0/29", "gateway": "10.9.0.1"}
    front = builders.network(
        "front", driver_state={"name": "overlay"}, ipam={"driver": {}, "configs": [config]}
    )
    task = builders.task(state=State.RUNNING)
    task.networks.add(network=front, addresses=["10.9.0.2/29"])
    await store_helpers.add(store, front, builders.network("host"), task)
    samples = {key: value for key, value in (await metrics(app)).items() if "network_a" in key[0]}
    used, size = ("swarm_network_addresses_used", "front"), ("swarm_network_addresses", "front")
    assert {used: 1, size: 5} == samples


async def test_every_metric_has_help_text(app: Any) -> None:
    _, _, text = await request(app, "/metrics")
    helps = [line for line in text.splitlines() if line.startswith("# HELP swarm_")]
    assert len(helps) >= 13
    assert all(" " in line.split(" ", 3)[3] for line in helps)


@pytest.mark.parametrize("path", ["/metrics", "/metrics/", "/", ""])
async def test_metrics_paths(app: Any, path: str) -> None:
    status, headers, text = await request(app, path)
    assert ("200 OK", True) == (status, "swarm_manager_nodes" in text)
    assert headers["Content-Type"].startswith("text/plain")


async def test_other_paths_and_methods_are_rejected(app: Any) -> None:
    assert "404 Not Found" == (await request(app, "/metrics.json"))[0]
    assert "405 Method Not Allowed" == (await request(app, "/metrics", "POST"))[0]


async def test_head_response_has_no_body(app: Any) -> None:
    status, headers, text = await request(app, "/metrics", "HEAD")
    assert ("200 OK", "") == (status, text)
    assert headers["Content-Type"].startswith("text/plain")
    assert int(headers["Content-Length"]) > 1_000
