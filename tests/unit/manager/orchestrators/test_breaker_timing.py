"""The stored state of a circuit breaker, and the times of its probes."""

import pytest

from swarmd.api import times
from swarmd.api.protos.governor_pb2 import Breaker, ListBreakersRequest, ResumeServiceRequest
from swarmd.errors import InvalidArgumentError, NotFoundError
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import config, policy, service, version
from workers.manager.orchestrators.replica_restarts.breaker_rules import min_failing_slots
from workers.manager.orchestrators.replica_restarts.server import GovernorApi

CLOSED, OPEN, PROBING = Breaker.State.CLOSED, Breaker.State.OPEN, Breaker.State.PROBING


def web_service(name="web", replicas=1, **fields):
    return service(name, replicas=replicas, image="nginx", restart=policy(delay=0), **fields)


def breaker(cluster, web):
    return cluster.store.view().breakers.get(web.id) or Breaker(state=CLOSED)


def hold(cluster, web):
    """Return the seconds until the next probe."""
    return times.seconds(breaker(cluster, web).next_at) - cluster.clock.now()


async def fail(cluster, web, count=1, *, uptime=0, **status):
    """Fail the task of the first slot `count` times, each time after it has run for `uptime`."""
    for _ in range(count):
        while not cluster.running(web):
            await cluster.advance(cluster.clock.next_deadline - cluster.clock.monotonic())
        await cluster.advance(uptime)
        task = cluster.running(web)[0]
        if status:
            update = type(task.status)(**status)
            await cluster.change(
                task, lambda stored, update=update: stored.status.MergeFrom(update)
            )
        await cluster.report(task, State.FAILED)


async def open_breaker(cluster, web=None, **failure):
    web = await cluster.deploy(web or web_service())
    await fail(cluster, web, 5, **failure)
    assert OPEN == breaker(cluster, web).state
    return web


async def start_probe(cluster, web):
    await cluster.advance(hold(cluster, web) + 0.01)
    assert PROBING == breaker(cluster, web).state
    (probe,) = cluster.desired(web)
    assert probe.id == breaker(cluster, web).probe_task_id
    return probe


async def resume(cluster, service_id):
    request = ResumeServiceRequest(service_id=service_id)
    response = await GovernorApi(cluster.store, cluster.clock).ResumeService(request, None)
    await cluster.settle()
    return response.was_held, response.started


async def test_fifth_failure_opens_the_breaker_and_is_recorded(cluster):
    web = await cluster.deploy(web_service())
    await fail(cluster, web, 4, container={"exit_code": 3})
    assert CLOSED == breaker(cluster, web).state
    await fail(cluster, web, container={"exit_code": 3})
    stored = breaker(cluster, web)
    assert (OPEN, "exit code 3", 5) == (stored.state, stored.reason, stored.failures)
    assert (1, 1, 1) == (stored.slots, stored.nodes, stored.times_opened)
    assert 10 <= hold(cluster, web) <= 20


async def test_reason_is_at_most_200_characters(cluster):
    web = await open_breaker(cluster, err="x " * 200)
    assert "x " * 100 == breaker(cluster, web).reason


async def test_different_error_starts_a_new_count(cluster):
    web = await cluster.deploy(web_service())
    await fail(cluster, web, 2, uptime=20, err="first")
    await fail(cluster, web, 5, err="second")
    stored = breaker(cluster, web)
    assert (OPEN, 5, 5) == (stored.state, stored.failures, stored.proof_seconds)


async def test_new_version_starts_a_new_count(cluster):
    web = await cluster.deploy(web_service(update=config()))
    await fail(cluster, web, 4)
    await cluster.update(web, version("v2"))
    await cluster.advance(1)
    await fail(cluster, web, 4)
    assert CLOSED == breaker(cluster, web).state
    await fail(cluster, web)
    assert OPEN == breaker(cluster, web).state


async def test_other_changes_of_a_failed_task_do_not_count_again(cluster):
    web = await cluster.deploy(web_service())
    await fail(cluster, web, 4)
    await cluster.change(cluster.tasks(web)[0], lambda task: setattr(task.status, "message", "x"))
    assert CLOSED == breaker(cluster, web).state


async def test_new_leader_opens_the_breaker_for_failures_in_the_history(cluster):
    web = await cluster.deploy(web_service())
    await fail(cluster, web, 4)
    await cluster.advance(10)
    await cluster.stop()
    await fail(cluster, web)
    await cluster.start_leader()
    assert OPEN == breaker(cluster, web).state


async def test_healthy_replicas_keep_the_breaker_closed(cluster):
    web = await cluster.deploy(web_service(replicas=4))
    healthy = cluster.running(web)[-1]
    await cluster.advance(10)
    cluster.behaviour = lambda task: State.RUNNING if task.id == healthy.id else State.FAILED
    await cluster.advance(5)
    assert CLOSED == breaker(cluster, web).state


async def test_probe_starts_when_the_hold_ends(cluster):
    web = await open_breaker(cluster)
    await cluster.advance(hold(cluster, web) - 0.1)
    assert [] == cluster.running(web)
    await cluster.advance(0.2)
    assert (PROBING, 1) == (breaker(cluster, web).state, len(cluster.running(web)))


async def test_probe_also_waits_for_the_restart_delay(cluster):
    web = await open_breaker(cluster, service(image="nginx", restart=policy(delay=25)))
    (waiting,) = cluster.desired(web)
    await cluster.advance(float(waiting.annotations.labels["swarmd.restart.delay"]) - 0.1)
    assert OPEN == breaker(cluster, web).state
    await cluster.advance(0.2)
    assert PROBING == breaker(cluster, web).state


@pytest.mark.parametrize(("uptime", "proof"), [(0, 5), (4, 8), (40, 60)])
@pytest.mark.parametrize("new_leader", [False, True])
async def test_probe_must_run_twice_as_long_as_the_failed_tasks(cluster, uptime, proof, new_leader):
    web = await open_breaker(cluster, uptime=uptime)
    await start_probe(cluster, web)
    await cluster.advance(proof - 0.5)
    if new_leader:
        await cluster.start_leader()
    assert PROBING == breaker(cluster, web).state
    await cluster.advance(0.6)
    stored = breaker(cluster, web)
    assert (CLOSED, "a task ran successfully", "") == (
        stored.state,
        stored.reason,
        stored.probe_task_id,
    )


async def test_probe_that_is_still_starting_proves_nothing(cluster):
    web = await open_breaker(cluster)
    await cluster.behave(web=State.STARTING)
    await start_probe(cluster, web)
    await cluster.advance(60)
    await cluster.behave()
    await cluster.advance(4)
    assert PROBING == breaker(cluster, web).state
    await cluster.advance(1.1)
    assert CLOSED == breaker(cluster, web).state


async def test_failed_probe_doubles_the_hold_and_the_next_proof_starts_over(cluster):
    web = await open_breaker(cluster)
    for times_opened, longest in ((2, 40), (3, 80)):
        probe = await start_probe(cluster, web)
        await cluster.advance(4)
        await cluster.report(probe, State.FAILED)
        stored = breaker(cluster, web)
        assert (OPEN, times_opened, "") == (stored.state, stored.times_opened, stored.probe_task_id)
        assert 4 + times_opened == stored.failures
        assert longest / 2 <= hold(cluster, web) <= longest
        assert cluster.get(probe).status.message.endswith(": restart held (no reason given)")


@pytest.mark.parametrize("cause", ["deleted", "node lost", "drained"])
async def test_interrupted_probe_is_repeated_at_once(cluster, cause):
    web = await open_breaker(cluster, web_service(labels={"swarmd.node-loss.delay": "0s"}))
    await cluster.behave(a=State.STARTING)
    probe = await start_probe(cluster, web)
    await cluster.add_nodes("b")
    if cause == "deleted":
        await cluster.delete(probe)
    else:
        await cluster.set_node(
            "a", **{"state": "DOWN"} if cause == "node lost" else {"availability": "DRAIN"}
        )
    await cluster.advance(0.1)
    stored = breaker(cluster, web)
    assert (PROBING, 1, 5) == (stored.state, stored.times_opened, stored.failures)
    assert [stored.probe_task_id] == cluster.desired_ids(web) != [probe.id]


async def test_probe_that_is_kept_on_a_down_node_proves_nothing(cluster):
    web = await open_breaker(cluster, web_service(labels={"swarmd.node-loss": "never"}))
    await start_probe(cluster, web)
    await cluster.set_node("a", state="DOWN")
    assert OPEN == breaker(cluster, web).state


@pytest.mark.parametrize("step", [-3600, 3600])
async def test_clock_step_ends_the_hold(cluster, step):
    web = await open_breaker(cluster)
    cluster.clock.set(seconds=step)
    await cluster.advance(20.1)
    assert 1 == len(cluster.running(web))


async def test_disabling_the_breaker_closes_it(cluster):
    web = await open_breaker(cluster)
    labels = {"swarmd.breaker": "off"}
    await cluster.change(web, lambda stored: stored.spec.annotations.labels.update(labels))
    assert (CLOSED, "the service was updated") == (
        breaker(cluster, web).state,
        breaker(cluster, web).reason,
    )


async def test_closed_breaker_opens_again_after_five_new_failures(cluster):
    web = await open_breaker(cluster)
    await resume(cluster, web.id)
    await fail(cluster, web, 4)
    assert CLOSED == breaker(cluster, web).state
    await fail(cluster, web)
    assert (OPEN, 1) == (breaker(cluster, web).state, breaker(cluster, web).times_opened)


async def test_new_leader_deletes_the_breaker_of_a_removed_service(cluster):
    web = await open_breaker(cluster)
    await cluster.stop()
    await cluster.delete(web)
    await cluster.start_leader()
    assert [] == cluster.store.view().breakers.find()


async def test_resume_closes_a_probing_breaker(cluster):
    web = await open_breaker(cluster)
    await start_probe(cluster, web)
    assert (True, 0) == await resume(cluster, web.id)
    stored = breaker(cluster, web)
    assert (CLOSED, "resumed by user", "") == (stored.state, stored.reason, stored.probe_task_id)


async def test_resume_skips_the_restart_delay_of_one_service(cluster):
    web, other = service(restart=policy(delay=60)), service("other", restart=policy(delay=60))
    await cluster.deploy(web, other)
    await cluster.crash(web)
    await cluster.crash(other)
    assert (False, 1) == await resume(cluster, web.id)
    assert (["a"], []) == (cluster.locations(web), cluster.locations(other))


async def test_resume_does_not_start_a_task_next_to_its_predecessor(cluster):
    web = await cluster.deploy(web_service())
    cluster.ignores_stop.add(cluster.running(web)[0].id)
    await cluster.replace(*cluster.running(web))
    assert (False, 0) == await resume(cluster, web.id)


@pytest.mark.parametrize(("key", "error"), [("", InvalidArgumentError), ("x", NotFoundError)])
async def test_resume_requires_an_existing_service(cluster, key, error):
    with pytest.raises(error):
        await resume(cluster, key)


async def test_list_has_the_open_breakers_of_the_requested_services(cluster):
    states = {"c": OPEN, "b": CLOSED, "a": PROBING}
    await cluster.stop()
    await cluster.create(*(Breaker(id=key, state=state) for key, state in states.items()))
    for requested, expected in (([], "ac"), (["c", "x", "b"], "c"), (["c", "a"], "ac")):
        request = ListBreakersRequest(service_ids=requested)
        response = await GovernorApi(cluster.store, cluster.clock).ListBreakers(request, None)
        assert list(expected) == [listed.id for listed in response.breakers]


async def test_breaker_of_a_global_service_counts_nodes(cluster):
    await cluster.add_nodes("b", "c")
    await cluster.behave(a=State.FAILED, b=State.FAILED, c=State.STARTING)
    web = await cluster.deploy(web_service(replicas=None))
    await cluster.advance(5)
    assert CLOSED == breaker(cluster, web).state
    await cluster.behave(web=State.FAILED)
    stored = breaker(cluster, web)
    assert (OPEN, 3, 3) == (stored.state, stored.slots, stored.nodes)


async def test_probe_needs_only_an_assigned_task(cluster):
    web = await cluster.deploy(web_service())
    await fail(cluster, web, 4)
    await cluster.advance(5)
    await cluster.behave(web=State.ASSIGNED)
    await fail(cluster, web)
    await start_probe(cluster, web)


async def test_replica_that_keeps_running_closes_the_breaker_without_a_probe(cluster):
    web = await cluster.deploy(web_service(replicas=4))
    await cluster.stop()
    await cluster.create(Breaker(id=web.id, state=OPEN, spec_version=1, proof_seconds=5))
    await cluster.start_leader()
    await cluster.advance(4.5)
    assert OPEN == breaker(cluster, web).state
    await cluster.advance(1)
    assert (CLOSED, 4) == (breaker(cluster, web).state, len(cluster.tasks(web)))


async def test_stop_first_drain_keeps_the_old_task_while_the_breaker_is_open(cluster):
    web = await cluster.deploy(web_service(update=config()))
    await cluster.add_nodes("b")
    next_at = times.timestamp(cluster.clock.now() + 20)
    await cluster.create(Breaker(id=web.id, state=OPEN, spec_version=1, next_at=next_at))
    await cluster.set_node("a", availability="DRAIN")
    await cluster.advance(2)
    assert ["a"] == cluster.locations(web)
    await resume(cluster, web.id)
    await cluster.advance(1)
    assert ["b"] == cluster.locations(web)


async def test_probe_that_completes_closes_the_breaker(cluster):
    web = await open_breaker(cluster)
    await cluster.report(await start_probe(cluster, web), State.COMPLETE)
    assert CLOSED == breaker(cluster, web).state


@pytest.mark.parametrize(("seconds", "state"), [(300, OPEN), (301, PROBING)])
async def test_hold_beyond_the_longest_backoff_is_taken_for_a_clock_step(cluster, seconds, state):
    web = await open_breaker(cluster)
    await cluster.advance(10)
    cluster.round_clock()
    next_at = times.timestamp(cluster.clock.now() + seconds)
    await cluster.change(breaker(cluster, web), lambda stored: stored.next_at.CopyFrom(next_at))
    assert state == breaker(cluster, web).state


@pytest.mark.parametrize(("step", "state"), [(-300, OPEN), (-301, PROBING)])
async def test_start_time_beyond_the_longest_backoff_does_not_delay_a_probe(cluster, step, state):
    web = web_service()
    await cluster.stop()
    cluster.round_clock()
    waiting = builders.task(web, node_id="a", state=State.READY, desired_state=State.READY)
    await cluster.create(
        web, waiting, Breaker(id=web.id, state=OPEN, spec_version=1, proof_seconds=5)
    )
    cluster.clock.set(seconds=step)
    await cluster.start_leader()
    assert state == breaker(cluster, web).state


@pytest.mark.parametrize(("slot_count", "failing"), [(39, 3), (40, 4)])
def test_one_slot_in_ten_is_rounded_down(slot_count, failing):
    assert failing == min_failing_slots(slot_count)
