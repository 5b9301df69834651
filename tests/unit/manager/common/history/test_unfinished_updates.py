"""Changes that replace no task leave an unfinished update and its rollback target alone."""

import pytest

from swarmd.api import services
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.common.history.paused_updates import (
    EDITS,
    Update,
    edit,
    every_kind,
    fail_version_2,
    pause,
    running_ids,
)
from tests.unit.manager.common.history.releases import spec, version_of
from tests.unit.manager.control_plane import State


@pytest.mark.parametrize("name", EDITS)
async def test_paused_update_stays_paused_and_can_be_rolled_back(plane, name):
    await pause(plane, replicas=3)
    survivors, status = running_ids(plane), plane.service().update_status
    await edit(plane, EDITS[name])
    await plane.wait(10)
    assert status == plane.service().update_status
    await plane.roll_back()
    await plane.wait(10)
    assert [1] * (5 if name == "scale up" else 3) == plane.versions()
    assert survivors < running_ids(plane)


@pytest.mark.parametrize("name", EDITS)
async def test_running_update_keeps_its_progress_and_rollback_target(plane, name):
    await plane.apply(spec(replicas=3))
    await plane.apply(spec(version=2, replicas=3))
    await edit(plane, EDITS[name])
    assert [2, 1, 1] == plane.versions()[:3]
    await plane.wait(15)
    assert {2} == set(plane.versions())
    await plane.roll_back()
    await plane.wait(10)
    assert [1] * (5 if name == "scale up" else 3) == plane.versions()


async def test_automatic_rollback_keeps_the_count_of_a_scale_during_the_update(plane):
    update = {"failure_action": "ROLLBACK", "parallelism": 1, "delay": {"seconds": 30}}
    await plane.apply(spec(replicas=2, update=update))
    await plane.apply(spec(version=2, replicas=2, update=update))
    await edit(plane, EDITS["scale up"])
    await plane.crash(plane.service())
    await plane.wait(20)
    assert [1] * 5 == plane.versions()


async def test_update_that_waits_for_a_dependency_keeps_its_rollback_target(plane):
    await plane.apply(spec("db"))
    await plane.apply(spec(replicas=3))
    waiting = spec(version=2, replicas=3)
    waiting.annotations.labels[labels.DEPENDS_ON] = "db=completed"
    await plane.apply(waiting)
    await edit(plane, EDITS["scale up"])
    await plane.roll_back()
    await plane.wait(10)
    assert [1] * 5 == plane.versions()


async def test_rollback_undoes_a_count_that_the_failed_update_changed(plane):
    await plane.apply(spec(replicas=3))
    plane.behaviour = fail_version_2
    await plane.apply(spec(version=2, replicas=4))
    await edit(plane, EDITS["label"])
    assert 3 == plane.service().previous_spec.replicated.replicas


@every_kind
async def test_stop_and_start_keep_the_pause(plane, kind):
    await plane.connect("b", "c")
    await pause(plane, **kind)
    await plane.apply(stopping.stopped(plane.service().spec))
    await plane.wait(10)
    assert [] == plane.versions()
    await plane.apply(stopping.started(plane.service().spec))
    assert services.update_paused(plane.service())
    await plane.roll_back()
    await plane.wait(10)
    assert [1, 1, 1] == plane.versions()


async def test_restoring_a_revision_with_the_same_tasks_keeps_the_pause(plane):
    await pause(plane, replicas=3)
    await edit(plane, EDITS["label"])
    assert await plane.restore(2)
    assert (Update.PAUSED, [1, 1]) == (plane.service().update_status.state, plane.versions())


async def test_forced_update_resumes_and_keeps_the_rollback_target(plane):
    await pause(plane, replicas=3)
    plane.behaviour = lambda _: State.RUNNING
    await edit(plane, lambda new: setattr(new.task, "force_update", 1))
    await plane.wait(20)
    assert [2, 2, 2] == plane.versions()
    assert 1 == version_of(plane.service().previous_spec.task)


async def test_credentials_resume_an_update_that_could_not_pull(plane):
    await plane.apply(spec(replicas=3, image="app"))
    plane.behaviour = lambda task: State.REJECTED if version_of(task.spec) == 2 else State.RUNNING
    await plane.apply(spec(version=2, replicas=3, image="app"))
    assert services.update_paused(plane.service())
    plane.behaviour = lambda _: State.RUNNING
    await edit(plane, EDITS["credentials"])
    await plane.wait(30)
    assert [2, 2, 2] == plane.versions()


async def test_constraint_that_moves_tasks_resumes(plane):
    await pause(plane, replicas=3)
    await plane.connect("b")
    plane.behaviour = lambda _: State.RUNNING
    await edit(plane, lambda new: new.task.placement.constraints.append("node.id==b"))
    await plane.wait(30)
    assert (["b"] * 3, [2] * 3) == (plane.nodes_of(plane.service()), plane.versions())


async def test_pause_ends_once_every_replica_has_been_stable_on_the_new_version(plane):
    await pause(plane, replicas=1)
    plane.behaviour = lambda _: State.RUNNING
    await plane.wait(120)
    await plane.apply(stopping.stopped(plane.service().spec))
    await plane.apply(stopping.started(plane.service().spec))
    assert (False, [2]) == (services.update_paused(plane.service()), plane.versions())


async def test_scaling_after_a_completed_update_replaces_the_previous_spec(plane):
    await plane.apply(spec(replicas=3))
    await plane.apply(spec(version=2, replicas=3))
    await plane.wait(15)
    await edit(plane, EDITS["scale up"])
    assert spec(version=2, replicas=3) == plane.service().previous_spec
