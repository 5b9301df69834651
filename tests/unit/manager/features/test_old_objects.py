"""The leader's repair of objects that early releases have stored."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.alerts_pb2 import Alert, AlertDelivery, AlertTopic
from swarmd.rules.jobs import outcomes
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.features import old_objects
from workers.manager.membership.leadership import Leadership

State = api.TaskState


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


async def repair(store, *objects):
    """Store the objects and repair them. A second repair must change nothing."""
    await store_helpers.add(store, *objects)
    await old_objects.repair(store)
    version = store.version
    await old_objects.repair(store)
    assert version == store.version
    return store.view()


async def test_components_start_after_the_repair(store):
    old, seen = builders.network("front"), asyncio.Future()
    await store_helpers.add(store, old)

    class Reader:
        async def run(self):
            seen.set_result(store.view().networks.get(old.id).driver_state.name)

    leader = asyncio.create_task(Leadership(store, lambda: [Reader()], old_objects.repair).run())
    assert "overlay" == await seen
    leader.cancel()
    await asyncio.wait([leader])


async def test_task_on_an_unallocated_network_is_rejected(store):
    """Docker Engine exits if it receives a task whose network has no driver or subnet."""
    web, bare = builders.service(), builders.network("front")
    states = (State.NEW, State.PENDING, State.ASSIGNED, State.PREPARING, State.COMPLETE)
    attached = [api.NetworkAttachment(network=bare)]
    own = [builders.task(web, state=state, node_id="n", networks=attached) for state in states]
    tx = await repair(store, bare, web, *own)
    expected = [State.NEW, *[State.REJECTED] * 3, State.COMPLETE]
    assert expected == [tx.tasks.get(task.id).status.state for task in own]


@pytest.mark.parametrize(
    ("event", "resolved", "severity", "firing"),
    [
        ("node.down", False, "critical", "critical"),
        ("node.recovered", True, "critical", ""),
        ("update.rolled-back", False, "warning", "warning"),
    ],
)
async def test_alert_gets_a_severity(store, event, resolved, severity, firing):
    alert = Alert(event=event, resolved=resolved)
    topic = AlertTopic(id="node/n", latest=alert, occurrence="1")
    await store.update(lambda tx: tx.alerts.create(topic))
    await store.update(lambda tx: tx.deliveries.create(AlertDelivery(id="d", alert=alert)))
    tx = await repair(store)
    stored = tx.alerts.get(topic.id)
    assert (severity, firing) == (stored.latest.severity, stored.firing_severity)
    assert severity == tx.deliveries.get("d").alert.severity


async def test_interrupted_run_does_not_get_the_replacement_that_an_old_leader_created(store):
    job = builders.service()
    job.spec.replicated_job.total_completions = job.spec.replicated_job.max_concurrent = 1
    old = builders.task(job, state=State.RUNNING, desired_state=State.SHUTDOWN, slot=0)
    tasks.mark_stopped_by_shutdown(old.status, old.id)
    new = builders.task(job, state=State.PENDING, desired_state=State.COMPLETE, slot=0)
    tx = await repair(store, job, old, new)
    assert State.SHUTDOWN == tx.tasks.get(new.id).desired_state
    result = outcomes.find_result(job, tx.tasks.find(), tx.nodes.get)
    assert (result.INTERRUPTED, outcomes.SHUT_DOWN) == (result.outcome, result.reason)
