"""Canary updates, with the real orchestrators."""

import pytest

from swarmd import api
from swarmd.api import services
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import canaries
from tests.support.objects import builders
from tests.unit.manager.common.history.paused_updates import every_kind, fail_version_2
from tests.unit.manager.common.history.releases import spec, version_of
from tests.unit.manager.control_plane import State

NODES = ("a", "b", "c")
HOST_PORT = {"ports": [{"target_port": 80, "published_port": 80, "publish_mode": "HOST"}]}


def constrained(result):
    result.task.placement.constraints.append("node.id==a")
    return result


async def start(plane, count=1, **kind):
    await plane.connect(*NODES[1:])
    await plane.apply(spec(**kind))
    await plane.canary(spec(version=2, **kind), count)
    await plane.wait(15)


@every_kind
async def test_canary_survives_crashes_and_a_leader_change(plane, kind):
    await start(plane, **kind)
    assert (
        "canary running on 1 replica, waiting for promotion"
        == plane.service().update_status.message
    )
    await plane.start_leader()
    await plane.connect(*NODES)
    for task in plane.running(plane.service()):
        await plane.report(task, State.FAILED)
        await plane.wait(10)
    assert [2, 1, 1] == plane.versions()
    await plane.promote()
    assert [2, 2, 2] == plane.versions()
    assert services.update_completed(plane.service())


async def test_new_leader_continues_a_starting_canary(plane):
    await plane.apply(spec(replicas=4))
    await plane.stop()
    await plane.canary(spec(version=2, replicas=4), 2)
    await plane.start_leader()
    await plane.connect("a")
    await plane.wait(30)
    assert [2, 2, 1, 1] == plane.versions()
    assert canaries.is_ready(plane.service())


async def test_manager_that_ignores_the_canary_field_updates_nothing(plane):
    await plane.apply(spec(replicas=3))
    await plane.stop()
    await plane.canary(spec(version=2, replicas=3))
    await plane.change(plane.service(), lambda service: service.ClearField("canary"))
    await plane.start_leader()
    await plane.connect("a")
    await plane.wait(30)
    assert [1, 1, 1] == plane.versions()


async def test_new_replicas_get_the_previous_spec(plane):
    await start(plane, replicas=2)
    await plane.apply(spec(version=2, replicas=4))
    await plane.wait(10)
    assert [2, 1, 1, 1] == plane.versions()
    await plane.apply(stopping.stopped(plane.service().spec))
    await plane.wait(10)
    await plane.apply(stopping.started(plane.service().spec))
    await plane.wait(10)
    assert [2, 1, 1, 1] == plane.versions()
    others = {task.id for task in plane.running(plane.service())[1:]}
    await plane.roll_back()
    await plane.wait(10)
    assert [1, 1, 1, 1] == plane.versions()
    assert others < {task.id for task in plane.running(plane.service())}


async def test_new_node_gets_the_previous_spec_of_a_global_service(plane):
    await start(plane, replicas=None)
    await plane.connect("d")
    assert [2, 1, 1, 1] == plane.versions()


async def test_drained_replicas_keep_their_versions(plane):
    await start(plane, replicas=3, image="app")
    for name in NODES[:2]:
        await plane.change(
            plane.node(name), lambda node: setattr(node.spec, "availability", "DRAIN")
        )
    await plane.wait(60)
    assert (["c"] * 3, [2, 1, 1]) == (plane.nodes_of(plane.service()), plane.versions())


async def test_other_updates_are_refused(plane):
    await start(plane, replicas=3)
    restart = spec(version=2, replicas=3)
    restart.task.force_update = 1
    for refused in (restart, spec(version=3, replicas=3)):
        with pytest.raises(FailedPreconditionError, match="has a canary update: run `swarmctl"):
            await plane.apply(refused)
    await plane.apply(spec(replicas=3))
    await plane.wait(10)
    assert [1, 1, 1] == plane.versions()


async def test_canary_can_be_changed_and_widened(plane):
    await start(plane, replicas=3)
    await plane.canary(spec(version=3, replicas=3), 2)
    await plane.wait(15)
    assert [3, 3, 1] == plane.versions()
    with pytest.raises(InvalidArgumentError, match="must be at least 2"):
        await plane.canary(spec(version=4, replicas=3), 1)
    await plane.roll_back()
    await plane.wait(10)
    assert [1, 1, 1] == plane.versions()


@every_kind
async def test_failed_canary_stops_and_is_not_promoted(plane, kind):
    plane.behaviour = fail_version_2
    await start(plane, 2, **kind)
    assert plane.service().update_status.message.startswith("canary failed due to failure")
    assert [1, 1] == plane.versions()
    with pytest.raises(FailedPreconditionError, match="not ready for promotion"):
        await plane.promote()
    await plane.roll_back()
    await plane.wait(10)
    assert [1, 1, 1] == plane.versions()


async def status_message(plane):
    request = api.GetServiceRequest(service_id=plane.service().id)
    service = (await plane.control.GetService(request, None)).service
    assert [service] == (await plane.control.ListServices(api.ListServicesRequest(), None)).services
    return service.update_status.message


async def crash_canary(plane):
    (task,) = (task for task in plane.running(plane.service()) if version_of(task.spec) == 2)
    await plane.report(task, State.FAILED)


@every_kind
async def test_canary_that_fails_after_the_monitor_period_is_not_promoted(plane, kind):
    await start(plane, **kind)
    plane.behaviour = fail_version_2
    await plane.wait(30)
    assert " is failing: failed " in await status_message(plane)
    with pytest.raises(FailedPreconditionError, match=r"\(canary not ready: web\.\w+ is failing"):
        await plane.promote()
    assert [1, 1] == plane.versions()
    await plane.promote(force=True)
    assert not canaries.is_active(plane.service())


async def test_canary_is_not_promoted_between_two_crashes(plane):
    await start(plane, replicas=3)
    for _ in range(3):
        await crash_canary(plane)
        await plane.wait(10)
    assert [2, 1, 1] == plane.versions()
    with pytest.raises(FailedPreconditionError, match="is failing: failed 3 times"):
        await plane.promote()
    await plane.wait(60)
    assert "canary running on 1 replica, waiting for promotion" == await status_message(plane)
    await plane.promote()
    assert [2, 2, 2] == plane.versions()


async def test_canary_without_a_task_is_not_promoted(plane):
    await start(plane, replicas=3)
    await plane.apply(stopping.stopped(plane.service().spec))
    with pytest.raises(FailedPreconditionError, match="the service is stopped"):
        await plane.promote()
    await plane.apply(spec(version=2, replicas=0))
    with pytest.raises(FailedPreconditionError, match=r"web\.1 has no task"):
        await plane.promote()


async def test_failed_canary_follows_the_failure_action(plane):
    plane.behaviour = fail_version_2
    await start(plane, replicas=3, update={"failure_action": "ROLLBACK", "parallelism": 1})
    assert [1, 1, 1] == plane.versions()
    assert not plane.service().HasField("canary")


async def test_failed_canary_is_restarted_if_the_update_continues(plane):
    plane.behaviour = fail_version_2
    await start(plane, replicas=3, update={"failure_action": "CONTINUE", "order": "START_FIRST"})
    plane.behaviour = lambda _: State.RUNNING
    await plane.wait(120)
    assert [2, 1, 1] == plane.versions()


async def test_secret_of_the_other_replicas_cannot_be_removed(plane):
    secret, old = builders.secret("key"), spec(replicas=2)
    old.task.container.secrets.add(secret_id=secret.id, secret_name="key", file={"name": "key"})
    await plane.create(secret)
    await plane.apply(old)
    await plane.canary(spec(version=2, replicas=2))
    with pytest.raises(InvalidArgumentError, match="in use by the following service: web"):
        await plane.control.RemoveSecret(api.RemoveSecretRequest(secret_id=secret.id), None)


@pytest.mark.parametrize(
    ("new", "count", "message"),
    [
        (spec(version=2, replicas=3), 3, "has 3 replicas, and at least one must keep"),
        (spec(version=2, replicas=3), 0, "must be at least 1"),
        (spec(version=2, replicas=4), 1, "cannot change the replica count"),
        (spec(replicas=3, stack="shop"), 1, "replaces no tasks"),
        (spec(version=2, replicas=3, endpoint=HOST_PORT), 1, "cannot change the published ports"),
        (constrained(spec(version=2, replicas=3)), 1, "cannot change the placement"),
    ],
    ids=["all", "none", "scale", "label", "ports", "placement"],
)
async def test_invalid_canaries_are_rejected(plane, new, count, message):
    await plane.apply(spec(replicas=3))
    with pytest.raises(InvalidArgumentError, match=message):
        await plane.canary(new, count)


async def test_canary_cannot_change_the_networks(plane):
    network, new = builders.network("back"), spec(version=2, replicas=3, image="nginx")
    new.task.networks.add(target=network.id)
    await plane.create(network)
    await plane.apply(spec(replicas=3, image="nginx"))
    with pytest.raises(InvalidArgumentError, match="cannot change the networks"):
        await plane.canary(new)


async def test_canary_waits_for_an_unfinished_update(plane):
    await plane.apply(spec(replicas=3))
    await plane.apply(spec(version=2, replicas=3))
    with pytest.raises(FailedPreconditionError, match="has not reached all replicas"):
        await plane.canary(spec(version=3, replicas=3))


async def test_job_cannot_have_a_canary(plane):
    old, new = spec(), spec(version=2)
    for job in (old, new):
        job.replicated_job.total_completions = job.replicated_job.max_concurrent = 2
    await plane.apply(old)
    with pytest.raises(InvalidArgumentError, match="a job cannot have a canary update"):
        await plane.canary(new, 1)
