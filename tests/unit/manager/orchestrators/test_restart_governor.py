"""Opening, probing and closing of circuit breakers."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.governor_pb2 import ListBreakersRequest, ResumeServiceRequest
from swarmd.rules.lifecycle import breakers
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State, keep_running
from workers.manager.orchestrators import manual_starts
from workers.manager.orchestrators.manual_starts import RESUMED
from workers.manager.orchestrators.replica_restarts import governor, replacements
from workers.manager.orchestrators.replica_restarts.breaker_rules import State as BreakerState
from workers.manager.orchestrators.replica_restarts.server import GovernorApi

NODES = 3
MAX_DELAY = "swarmd.restart-max-delay"


def always_fail(task: api.Task) -> int:
    return State.FAILED


def service(replicas: int | None = 3, delay: float = 1.0, **fields):
    restart = api.RestartPolicy(
        condition=api.RestartPolicy.RestartCondition.ANY, delay=times.duration(delay)
    )
    spec = api.TaskSpec(container=builders.container(), restart=restart)
    return builders.service(replicas=replicas, task_spec=spec, **fields)


async def begin(cluster: Cluster, web: api.Service) -> None:
    await cluster.create(web, *(builders.node() for _ in range(NODES)))
    await cluster.start_leader()


def breaker(cluster: Cluster, web: api.Service):
    return cluster.store.view().breakers.get(web.id)


def is_open(cluster: Cluster, web: api.Service) -> bool:
    return breakers.is_open(breaker(cluster, web))


async def advance_until_open(cluster: Cluster, web: api.Service) -> None:
    for _ in range(100):
        if is_open(cluster, web):
            return
        await cluster.advance(1)
    raise AssertionError("the circuit breaker did not open")


async def test_breaker_opens_when_all_slots_fail():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        await cluster.settle()
        stored = breaker(cluster, web)
        assert BreakerState.OPEN == stored.state
        assert (3, stored.failures >= 5) == (stored.slots, True)
        assert [State.READY] * 3 == [task.desired_state for task in cluster.desired(web)]


@pytest.mark.parametrize("has_new_leader", [False, True])
async def test_earlier_failures_do_not_reopen_the_breaker_after_a_start(has_new_leader):
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        await begin(cluster, web := service(replicas=1))
        await advance_until_open(cluster, web)
        cluster.behaviour = keep_running
        (held,) = cluster.desired(web)
        now = cluster.clock.now()
        await cluster.store.update(lambda tx: manual_starts.start(tx, held, now, Random(99)))
        await (cluster.start_leader() if has_new_leader else cluster.settle())
        assert (1, False) == (len(cluster.running(web)), is_open(cluster, web))


async def test_pending_start_is_cancelled_when_breaker_opens():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        await begin(cluster, web := service())
        await advance_until_open(cluster, web)
        await cluster.settle()
        waiting = cluster.desired(web)[0]
        now = cluster.clock.now()
        await cluster.store.update(lambda tx: replacements.start_unless_held(tx, waiting.id, now))
        assert State.READY == cluster.get(waiting).desired_state


async def test_only_probes_start_while_open():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service(replicas=50)
        web.spec.annotations.labels[MAX_DELAY] = "5m"
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        await cluster.settle()
        probes = set()
        for _ in range(600):
            await cluster.advance(1)
            probes.add(breaker(cluster, web).probe_task_id)
            assert sum(task.desired_state == State.RUNNING for task in cluster.desired(web)) <= 1
        assert breaker(cluster, web).times_opened in range(4, 9)


async def test_successful_probe_closes_breaker():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        cluster.behaviour = keep_running
        await cluster.advance(120)
        stored = breaker(cluster, web)
        assert (BreakerState.CLOSED, governor.RECOVERED) == (stored.state, stored.reason)
        assert 3 == len(cluster.running(web))


@pytest.mark.parametrize("has_breaker", ["on", "off"])
async def test_host_process_recovers_within_30_seconds_after_a_long_outage(has_breaker):
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service(replicas=1)
        web.spec.annotations.labels["swarmd.breaker"] = has_breaker
        await begin(cluster, web)
        await cluster.advance(600)
        cluster.behaviour = keep_running
        await cluster.advance(31)
        assert 1 == len(cluster.running(web))


async def test_changed_backoff_limit_reaches_running_tasks():
    async with Cluster() as cluster:
        await begin(cluster, web := service())
        await cluster.advance(1)
        before = {task.id: "2m" for task in cluster.running(web)}
        await cluster.update(web, lambda spec: spec.annotations.labels.update({MAX_DELAY: "2m"}))
        await cluster.advance(60)
        labels = {task.id: task.service_annotations.labels for task in cluster.running(web)}
        assert len(before) == 3
        assert before == {key: labels[key].get(MAX_DELAY) for key in labels}


async def test_single_failing_slot_does_not_open_breaker():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.FAILED if task.slot == 2 else State.RUNNING
        web = service()
        await begin(cluster, web)
        await cluster.advance(900)
        assert not is_open(cluster, web)


async def test_breaker_opens_for_global_service():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service(replicas=None)
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        assert NODES == breaker(cluster, web).nodes


async def test_update_closes_breaker():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        cluster.behaviour = keep_running
        web = await cluster.update(web, lambda spec: spec.task.container.env.append("A=1"))
        await cluster.advance(30)
        assert not is_open(cluster, web)
        assert governor.UPDATED == breaker(cluster, web).reason
        assert 3 == len(cluster.running(web))
        assert api.UpdateStatus.UpdateState.COMPLETED == cluster.get(web).update_status.state


async def test_failed_update_pauses_without_opening_breaker():
    async with Cluster() as cluster:
        web = service()
        await begin(cluster, web)
        await cluster.advance(120)
        cluster.behaviour = lambda task: (
            State.RUNNING if not task.spec.container.env else always_fail(task)
        )
        web = await cluster.update(web, lambda spec: spec.task.container.env.append("A=1"))
        await cluster.advance(600)
        assert services.update_paused(cluster.get(web))
        assert not is_open(cluster, web)


async def test_open_breaker_survives_leader_change():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        before = breaker(cluster, web)
        await cluster.start_leader()
        assert before == breaker(cluster, web)
        await cluster.advance(600)
        assert breaker(cluster, web).times_opened > before.times_opened


async def test_failure_streak_survives_leader_change():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service(replicas=1)
        await begin(cluster, web)
        for _ in range(100):
            await cluster.advance(1)
            await cluster.start_leader()
        assert is_open(cluster, web)


async def test_resume_starts_waiting_tasks_immediately():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        await cluster.settle()
        cluster.behaviour = keep_running
        governor = GovernorApi(cluster.store, cluster.clock)
        listed = await governor.ListBreakers(ListBreakersRequest(), None)
        assert [web.id] == [item.id for item in listed.breakers]
        reply = await governor.ResumeService(ResumeServiceRequest(service_id=web.id), None)
        await cluster.settle()
        assert (True, 3) == (reply.was_held, reply.started)
        assert 3 == len(cluster.running(web))
        assert RESUMED == breaker(cluster, web).reason
        again = await governor.ResumeService(ResumeServiceRequest(service_id=web.id), None)
        assert (False, 0) == (again.was_held, again.started)


async def test_new_tasks_wait_while_open():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        await cluster.settle()
        deleted = cluster.desired(web)[0]
        await cluster.delete(deleted)
        assert [State.READY] * 3 == [task.desired_state for task in cluster.desired(web)]


async def test_deleted_probe_is_replaced():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        cluster.behaviour = lambda task: State.STARTING
        await cluster.advance(60)
        assert BreakerState.PROBING == breaker(cluster, web).state
        first = breaker(cluster, web)
        await cluster.delete(api.Task(id=first.probe_task_id))
        second = breaker(cluster, web)
        assert BreakerState.PROBING == second.state
        assert first.probe_task_id != second.probe_task_id
        assert first.times_opened == second.times_opened


async def test_breaker_is_deleted_with_service():
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        web = service()
        await begin(cluster, web)
        await advance_until_open(cluster, web)
        await cluster.delete(web)
        assert breaker(cluster, web) is None


@pytest.mark.parametrize("state", [BreakerState.OPEN, BreakerState.PROBING])
async def test_breaker_closes_after_the_clock_is_set_back(state):
    async with Cluster() as cluster:
        cluster.behaviour = always_fail
        await begin(cluster, web := service())
        await advance_until_open(cluster, web)
        cluster.behaviour = keep_running
        while breaker(cluster, web).state != state:
            await cluster.advance(1)
        cluster.clock.set(seconds=-3600)
        await cluster.advance(120)
        assert len(cluster.running(web)) == 3
