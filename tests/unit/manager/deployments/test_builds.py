"""The leader records the local builds that agents report."""

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import _builds
from swarmd.store import by
from tests.unit.manager.common.history.releases import spec
from tests.unit.manager.deployments.stacks import AFTER_MIGRATION, member, migration, release

ONE, TWO = (f"sha256:{digit * 64}" for digit in "12")


def web(build="", version=1):
    own = {labels.STACK_IMAGE: "app"} | ({labels.IMAGE_ID: build} if build else {})
    return member("web", version, own, image="app")


def current(plane):
    (task,) = filter(tasks.is_wanted, plane.store.view().tasks.find(by.service(plane.service().id)))
    return task


async def report(plane, image_id, **fields):
    task = current(plane)
    status = api.TaskStatus(build={"image_id": image_id, **fields})
    status.MergeFrom(api.TaskStatus(state=task.status.state))
    await plane.send(plane.agents[task.node_id], task, status)
    await plane.wait(20)


async def builds(plane):
    return [_builds.of_spec(item.spec) for item in (await plane.history()).revisions]


async def restart(plane):
    await plane.begin_operation(Deployment.RESTART, service_ids=[plane.service().id])
    await plane.settle()
    await plane.advance(1)


@pytest.mark.parametrize("first", [web(), spec("web", image="app")], ids=["stack", "service"])
async def test_first_build_is_recorded_without_a_change_of_the_spec(plane, first):
    await plane.apply(first)
    await plane.wait(20)
    task, before = current(plane), plane.service().spec
    await report(plane, ONE)
    assert (before, task.id) == (plane.service().spec, current(plane).id)
    await plane.crash(plane.service())
    await plane.wait(20)
    assert (ONE, False) == (_builds.of_task(current(plane)), current(plane).build_choice.takes_tag)


@pytest.mark.parametrize(("tagged", "expected"), [(ONE, [ONE]), (TWO, [ONE, TWO])])
@pytest.mark.parametrize("command", ["restart", "stop and start"])
async def test_start_by_hand_records_another_build(plane, command, tagged, expected):
    await plane.run(web(ONE))
    if command == "restart":
        await restart(plane)
    else:
        await plane.apply(stopping.stopped(plane.service().spec))
        await plane.wait(20)
        await plane.apply(stopping.started(plane.service().spec))
    task = current(plane)
    assert task.build_choice.takes_tag
    await report(plane, tagged)
    assert (expected, task.id) == (await builds(plane), current(plane).id)
    await plane.crash(plane.service())
    await plane.wait(20)
    assert not current(plane).build_choice.takes_tag


@pytest.mark.parametrize("kind", ["stack", "revision", "previous spec"])
@pytest.mark.parametrize("is_from_0_7", [False, True])
async def test_every_rollback_restores_the_record(plane, kind, is_from_0_7):
    await plane.run(web(ONE))
    await restart(plane)
    if is_from_0_7:  # Its restarts adopted a build without recording it.
        await plane.change(plane.service(), lambda service: service.ClearField("adoption"))
    await report(plane, TWO)
    replaced = current(plane)
    if kind == "stack":
        await plane.run(action=Deployment.ROLLBACK)
    else:
        await (plane.restore(1) if kind == "revision" else plane.roll_back())
    await plane.wait(20)
    task = current(plane)
    assert (ONE, "app") == (_builds.of_task(task), task.spec.container.image)
    assert (False, [TWO]) == (task.build_choice.takes_tag, task.build_choice.undone)
    assert task.id != replaced.id


async def test_node_with_a_build_of_its_own_changes_no_record(plane):
    await plane.run(web(ONE))
    for _ in range(2):
        await report(plane, TWO, lacks_recorded=True)
        await restart(plane)
    assert [ONE] == await builds(plane)


async def test_client_that_omits_the_record_does_not_lose_it(plane):
    await plane.run(web(ONE))
    await plane.apply(web())
    assert Deployment.NONE == (await plane.run(web())).members[0].change
    await plane.apply(web(version=2))  # As in Docker, its new tasks get the current tag.
    assert [ONE, ""] == await builds(plane)


@pytest.mark.parametrize("image", ["other", "app:latest"])
async def test_update_that_names_an_image_drops_the_record(plane, image):
    await plane.run(web(ONE))
    other = web(ONE)
    other.task.container.image = image
    assert bool(_builds.of_spec(other)) == (image != "other")  # as an older manager stores it
    await plane.apply(other)
    assert labels.IMAGE_ID not in plane.service().spec.annotations.labels


async def test_job_avoids_the_build_that_a_rollback_of_its_stack_has_undone(plane):
    job = migration(1)
    job.task.container.image = "app"
    job.annotations.labels.update(web(ONE).annotations.labels)
    await plane.run(web(ONE), job)
    await restart(plane)
    await report(plane, TWO)
    await plane.run(action=Deployment.ROLLBACK)
    job = plane.service("migrate")
    await plane.finish(await plane.begin_operation(Deployment.RESTART, service_ids=[job.id]))
    task = max(plane.store.view().tasks.find(by.service(job.id)), key=tasks.created)
    assert (True, [TWO]) == (task.build_choice.takes_tag, task.build_choice.undone)


async def test_restart_avoids_a_build_whose_migration_has_failed(plane):
    site = member("site", 1, AFTER_MIGRATION)
    await plane.run(migration(1), site, web(ONE))
    plane.broken.add(("migrate", 2))
    for version, recorded, undone in ((2, ONE, [TWO]), (3, TWO, [])):
        await plane.run(migration(version), site, web(TWO), rollback_on_failure=True)
        await restart(plane)
        await plane.wait(20)
        task = current(plane)
        assert (recorded, undone) == (_builds.of_task(task), task.build_choice.undone)


@pytest.mark.parametrize("has_migration", [False, True])
async def test_schedule_takes_no_undeployed_build_in_a_stack_with_a_migration(plane, has_migration):
    job = migration(1)
    job.annotations.name, job.task.container.image = "bill", "app"
    job.annotations.labels.update({labels.CRON: "@every 60s", **web(ONE).annotations.labels})
    await plane.run(job, *(release(1) if has_migration else ()))
    await plane.wait(70)
    own = plane.store.view().tasks.find(by.service(plane.service("bill").id))
    assert {not has_migration} == {task.build_choice.takes_tag for task in own}


@pytest.mark.parametrize("change", ["restart", "deployment", "update"])
async def test_second_build_labels_every_revision(plane, change):
    for version in (1, 2):
        await plane.apply(web(version=version))
        await plane.advance(1)
        await report(plane, ONE)
    if change == "restart":
        await restart(plane)
    else:
        new = web(TWO, 2) if change == "deployment" else web(version=3)
        new.task.force_update = 1
        await plane.apply(new)
        await plane.advance(1)
    await report(plane, TWO)
    assert [ONE, ONE, TWO] == await builds(plane)
    await plane.roll_back()
    await plane.wait(20)
    assert (ONE, [2]) == (_builds.of_task(current(plane)), plane.versions())
