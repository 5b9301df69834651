"""While an update is paused, no further replica gets its version."""

from unittest.mock import Mock

import pytest

from swarmd.rules.lifecycle import stopping
from tests.support.objects import builders
from tests.unit.manager.common.history.paused_updates import (
    EDITS,
    edit,
    every_kind,
    fail_version_2,
    pause,
    running_ids,
)
from tests.unit.manager.common.history.releases import spec, version_of
from tests.unit.manager.control_plane import State
from workers.manager.common.placement import unfinished_updates

every_image = pytest.mark.parametrize("image", ["host", "app"])


@every_image
async def test_added_replicas_get_the_version_that_still_runs(plane, image):
    await pause(plane, replicas=3, image=image)
    await edit(plane, EDITS["scale up"])
    assert [1] * 4 == plane.versions()


async def test_scaling_searches_the_tasks_once_for_all_added_replicas(plane, monkeypatch):
    await pause(plane, replicas=3)
    search = Mock(wraps=unfinished_updates.outdated)
    monkeypatch.setattr(unfinished_updates, "outdated", search)
    await edit(plane, lambda new: setattr(new.replicated, "replicas", 20))
    assert [1] * 19 == plane.versions()
    assert 2 == search.call_count  # the control API makes the other search


async def test_added_replicas_skip_an_earlier_failed_version(plane):
    await pause(plane, replicas=3)
    plane.behaviour = lambda task: State.RUNNING if version_of(task.spec) == 1 else State.FAILED
    await plane.apply(spec(version=3, replicas=3))
    await plane.wait(10)
    await edit(plane, EDITS["scale up"])
    assert [1] * 4 == plane.versions()


@every_kind
async def test_started_service_gets_the_previous_version(plane, kind):
    await plane.connect("b", "c")
    await pause(plane, **kind)
    await plane.apply(stopping.stopped(plane.service().spec))
    await plane.wait(10)
    await plane.apply(stopping.started(plane.service().spec))
    await plane.wait(10)
    assert [1, 1, 1] == plane.versions()


@every_image
async def test_node_changes_do_not_spread_a_paused_global_update(plane, image):
    await plane.connect("b")
    await pause(plane, replicas=None, image=image)
    survivors = running_ids(plane)
    await plane.change(plane.node("b"), lambda node: node.spec.annotations.labels.update(a="b"))
    await plane.connect("c")
    await plane.wait(10)
    assert [1, 1] == plane.versions()
    assert survivors < running_ids(plane)


async def test_new_node_gets_the_version_on_which_all_others_are_stable(plane):
    await pause(plane, replicas=None)
    plane.behaviour = lambda _: State.RUNNING
    await plane.wait(120)
    await plane.connect("b")
    assert [2, 2] == plane.versions()


async def test_previous_version_is_not_used_without_its_secret(plane):
    secret, old = builders.secret("key"), spec(replicas=1)
    old.task.container.secrets.add(secret_id=secret.id, secret_name="key", file={"name": "key"})
    await plane.create(secret)
    await plane.apply(old)
    plane.behaviour = fail_version_2
    await plane.apply(spec(version=2, replicas=1))
    await plane.delete(secret)
    await edit(plane, EDITS["scale up"])
    assert {2} == {version_of(task.spec) for task in plane.desired(plane.service())}
