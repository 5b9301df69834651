"""Rebalancing makes the fewest moves, on request or after a node changes."""

import asyncio
from collections import Counter
from random import Random

import pytest

from swarmd import api
from swarmd.common.concurrency import background
from swarmd.rules.lifecycle import moves
from tests.unit.manager.control_plane import State, next_release
from tests.unit.manager.features.maintenance.cluster import web
from tests.unit.manager.scheduler.cluster import node
from workers.manager.features.maintenance.auto_rebalance import AutoRebalance
from workers.manager.features.maintenance.rebalance import plan_moves
from workers.manager.scheduler.verdicts import build_node_set

AUTO = {"swarmd.auto-rebalance": "true"}


def plan(counts, racks=None):
    """Return the moves for a service with these task counts by node, and the counts after them."""
    svc, members = web(), [node(name, engines=["supervisor"]) for name in counts]
    svc.spec_version.index = 1
    if racks:
        svc.spec.task.placement.preferences.add().spread.spread_descriptor = "node.labels.rack"
        for member in members:
            member.spec.annotations.labels["rack"] = racks[member.id]
    current = [
        api.Task(
            id=str(slot),
            slot=slot,
            node_id=name,
            service_id=svc.id,
            spec=svc.spec.task,
            spec_version=svc.spec_version,
            desired_state=State.RUNNING,
            status={"state": State.RUNNING},
        )
        for slot, name in enumerate(Counter(counts).elements(), 1)
    ]
    planned = list(plan_moves(build_node_set(members, current, []), svc, current))
    after = dict(counts)
    for move in planned:
        after[move.from_node_id] -= 1
        after[move.to_node_id] += 1
    return planned, after


def spread(values):
    return max(values) - min(values)


@pytest.mark.parametrize("seed", range(40))
def test_moves_are_minimal(seed):
    rng = Random(seed)
    counts = {f"n{number}": rng.randrange(8) for number in range(rng.randint(1, 6))}
    planned, after = plan(counts)
    share, extra = divmod(sum(counts.values()), len(counts))
    ranked = enumerate(sorted(counts.values(), reverse=True))
    assert len(planned) == sum(max(0, count - share - (rank < extra)) for rank, count in ranked)
    assert spread(after.values()) <= 1


@pytest.mark.parametrize("seed", range(40))
def test_preferences_are_evened_at_every_level_and_stay_so(seed):
    rng = Random(seed)
    counts = {f"n{number}": rng.randrange(8) for number in range(rng.randint(2, 7))}
    racks = {name: rng.choice("abc") for name in counts}
    planned, after = plan(counts, racks)
    by_rack = [[after[name] for name in after if racks[name] == r] for r in set(racks.values())]
    assert spread(list(map(sum, by_rack))) <= 1
    assert max(map(spread, by_rack)) <= 1
    assert len(planned) == sum(max(0, counts[name] - after[name]) for name in counts)
    assert plan(after, racks)[0] == []


async def test_dry_run_predicts_the_moves_and_changes_nothing(plane):
    svc = await plane.deploy(web(replicas=5))
    await plane.connect("b", "c")
    version = plane.store.version
    predicted = await plane.rebalance(dry_run=True)
    assert plane.store.version == version
    assert await plane.rebalance() == predicted
    assert plane.serving(svc) == ["a", "a", "b", "c", "b"]
    assert not (await plane.rebalance()).moves


async def test_pinned_replicas_and_unfinished_updates_are_skipped(plane):
    pinned = web(replicas=2, labels={"swarmd.pin": "true"})
    pinned.spec.annotations.name = "db"
    await plane.deploy(pinned)
    svc = await plane.deploy(web(replicas=2, delay=600))
    await plane.update(svc, next_release)
    await plane.connect("b")
    response = await plane.rebalance()
    assert not response.moves
    assert response.skipped == {
        "db": "its replicas are pinned",
        "web": "its update has not finished",
    }


async def test_current_constraints_apply_to_tasks_of_an_older_spec(plane):
    svc = await plane.deploy(web(replicas=2))
    await plane.update(svc, lambda spec: spec.task.placement.constraints.append("node.id!=b"))
    await plane.connect("b")
    response = await plane.rebalance()
    assert not response.moves
    assert not response.skipped


@pytest.fixture
async def auto(plane):
    running = asyncio.create_task(AutoRebalance(plane.store, plane.clock, Random(1)).run())
    yield
    assert not running.done()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


@pytest.mark.parametrize(("labels", "expected"), [(AUTO, ["a", "b"]), ({}, ["a", "a"])])
async def test_automatic_rebalancing_waits_for_quiet_nodes(plane, auto, labels, expected):
    svc = await plane.deploy(web(replicas=2, labels=labels))
    await plane.wait(60)
    await plane.connect("b")
    for availability in ("PAUSE", "ACTIVE"):
        await plane.wait(20)
        await plane.set_availability("b", availability)
    await plane.wait(25)
    assert plane.serving(svc) == ["a", "a"]
    await plane.wait(10)
    assert plane.serving(svc) == expected


async def test_new_leader_rebalances_without_a_change(plane):
    svc = await plane.deploy(web(replicas=2, labels=AUTO))
    await plane.connect("b")
    async with background(AutoRebalance(plane.store, plane.clock, Random(1)).run()):
        await plane.wait(25)
        assert plane.serving(svc) == ["a", "a"]
        await plane.wait(15)
    assert plane.serving(svc) == ["a", "b"]


async def test_automatic_rebalancing_does_not_retry_a_failing_node(plane, auto):
    svc = await plane.deploy(web(replicas=2, labels=AUTO))
    before = plane.running(svc)
    plane.missing.add(("b", "/srv/v1"))
    await plane.connect("b")
    await plane.wait(300)
    assert [task.id for task in plane.running(svc)] == [task.id for task in before]
    assert plane.outcome(before[1]).state is moves.State.FAILED
    assert len(plane.tasks(svc)) == 3
