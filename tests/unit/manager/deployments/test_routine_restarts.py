"""The shorter watch of a restart that repeats a working release."""

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from swarmd.rules.releases import deployments, restart_watch
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member

STEP = 0.25
CHECK = {"swarmd.health-tcp": "80"}


def packaged(options=None, **fields):
    """Return a service whose code is in no directory of the user."""
    spec = member("web", 1, options, **fields)
    spec.task.container.dir = ""
    return spec


def running(*command):
    spec = packaged()
    spec.task.container.command[:] = command
    return spec


STARTED = member("web", 1, {labels.STARTED_BY: "root:/"})
WATCHES = {
    "check": (packaged(CHECK), 0),
    "notify": (packaged({"swarmd.notify": "true"}), 0),
    "no check": (packaged(), 1),
    "own directory": (member("web", 1), 2),
    "own directory and check": (member("web", 1, CHECK), 2),
    "own script": (running("/usr/bin/node", "/srv/app/server.js"), 2),
    "system program": (running("/usr/bin/tunnel", "./a", "http://b/c"), 1),
    "started command": (STARTED, 2),
    "min uptime": (packaged(CHECK | {"swarmd.min-uptime": "3s"}), 3),
    "digest": (packaged(image=f"web@sha256:{0:064}"), 1),
    "tag": (packaged(image="web:latest"), 5),
    "env file": (packaged({"swarmd.env-file": "/etc/default/web"}), 5),
}


@pytest.fixture
def plane(plane):
    plane.behaviour = lambda _: State.RUNNING
    return plane


async def restart(plane, *, is_replica=False):
    service = plane.service()
    targets = {"service_ids": [service.id]}
    if is_replica:
        targets = {"task_ids": [plane.running(service)[0].id]}
    operation = await plane.begin_operation(Deployment.RESTART, **targets)
    await plane.settle()
    return operation


async def duration(plane, deployment):
    """Return the whole seconds on the fake clock until the deployment succeeds."""
    for step in range(100):
        if not deployments.is_active(plane.get(deployment)):
            assert Deployment.SUCCEEDED == plane.get(deployment).state
            return int(step * STEP)
        await plane.advance(STEP)
    raise AssertionError("it has not ended")


@pytest.mark.parametrize("is_replica", [False, True])
@pytest.mark.parametrize(("spec", "seconds"), WATCHES.values(), ids=WATCHES)
async def test_watch_depends_on_what_may_have_changed(plane, spec, seconds, is_replica):
    await plane.run(spec)
    assert seconds == await duration(plane, await restart(plane, is_replica=is_replica))


async def test_first_replica_of_several_has_the_full_watch(plane):
    await plane.run(packaged(replicas=3))
    assert 5 + 1 == await duration(plane, await restart(plane))


async def test_repeated_restart_is_routine_and_a_deployment_is_not(plane):
    await plane.run(packaged())
    for _ in range(2):
        assert 1 == await duration(plane, await restart(plane))
    changed = packaged()
    changed.task.container.args.append("--new")
    assert 5 == await duration(plane, await plane.begin(changed))


@pytest.mark.parametrize("is_replica", [False, True])
@pytest.mark.parametrize(("spec", "uptime"), [(packaged(), 0.9), (STARTED, 1.9)])
async def test_crash_during_the_watch_fails_the_restart(plane, spec, uptime, is_replica):
    await plane.run(spec)
    operation = await restart(plane, is_replica=is_replica)
    await plane.advance(uptime)
    plane.behaviour = lambda _: State.FAILED
    await plane.crash(plane.service())
    assert Deployment.FAILED == (await plane.finish(operation)).state


async def test_release_that_has_not_passed_its_watch_keeps_it(plane):
    await plane.run(packaged())
    changed = packaged()
    changed.task.container.args.append("--new")
    await plane.begin_update(changed)
    assert 5 == await duration(plane, await restart(plane))


async def test_program_that_was_down_keeps_the_watch(plane):
    spec = packaged()
    spec.task.restart.SetInParent()  # never
    await plane.run(spec)
    await plane.report(plane.running(plane.service())[0], State.COMPLETE)
    assert 5 == await duration(plane, await restart(plane))


async def test_restart_waits_for_the_old_process_of_start_first(plane):
    await plane.run(packaged(CHECK, update={"order": "START_FIRST", "parallelism": 1}))
    (old,) = plane.running(plane.service())
    plane.ignore_stop("web")
    operation = await restart(plane)
    await plane.advance(2)
    assert tasks.is_running(plane.store.view().tasks.get(old.id))
    assert deployments.is_active(plane.get(operation))
    await plane.report(old, State.SHUTDOWN)
    assert 0 == await duration(plane, operation)


@pytest.mark.parametrize(
    ("past", "status", "seconds"),
    [
        ({"listen_seconds": 1}, {}, 5),
        ({"listen_seconds": 1}, {"listen_seconds": 1}, 1),
        ({"served_ports": ["80/tcp", "81/tcp"]}, {"served_ports": ["80/tcp"]}, 5),
        ({"served_ports": ["80/tcp"]}, {"served_ports": ["80/tcp"]}, 1),
        ({}, {"message": TaskCondition.PORT_PENDING.text()}, 5),
        ({}, {"err": TaskCondition.AWAITS_LISTENER.text(80)}, 5),
    ],
)
def test_new_task_has_to_serve_the_ports_of_the_old_one(past, status, seconds):
    task = api.Task(past=past, status={"state": State.RUNNING, **status})
    assert seconds == restart_watch.seconds(api.Service(spec=packaged()), task)
