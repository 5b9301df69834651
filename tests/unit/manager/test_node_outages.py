"""Tasks resume after a node shutdown, and dependencies never keep a running version down."""

import pytest

from swarmd import api
from swarmd.api import conditions, nodes, services
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import shutdown, task_restarts
from swarmd.rules.settings import options
from tests.unit.manager.control_plane import (
    Condition,
    ControlPlane,
    State,
    job,
    next_release,
    service,
)


@pytest.fixture
async def plane():
    async with ControlPlane() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize("condition", Condition.values())
async def test_service_resumes_without_using_an_attempt(plane, condition, replicas):
    policy = {"condition": condition, "max_attempts": 1, "delay": {"seconds": 60}}
    db = await plane.deploy(service(replicas=replicas, restart=policy))
    for _ in range(3):
        (old,) = plane.running(db)
        await plane.shut_down("a")
        assert (plane.get(old).status.state, plane.get(old).status.err) == (State.SHUTDOWN, "")
        await plane.wait(20)
        await plane.connect("a")
        assert [task_restarts.attempts_used(task) for task in plane.running(db)] == [0]


@pytest.mark.parametrize("mode", ["replicated_job", "global_job"])
@pytest.mark.parametrize(
    ("image", "labels", "repeats"),
    [
        ("host", {}, False),
        ("nginx", {"swarmd.cron": "@every 10s", "swarmd.cron.missed": "skip"}, False),
        ("host", {"swarmd.node-loss": "replace"}, True),
        ("host", {"swarmd.run-at-boot": "true"}, True),
        ("nginx", {}, True),
    ],
    ids=["process", "scheduled container", "replace", "run at boot", "container of Docker"],
)
async def test_interrupted_job_runs_again_only_if_it_asks(plane, mode, image, labels, repeats):
    migrate = job(mode=mode)
    migrate.spec.task.container.image = image
    migrate.spec.annotations.labels.update(labels)
    await plane.deploy(migrate)
    await plane.wait(11)
    await plane.shut_down("a")
    await plane.start_leader()
    await plane.connect("a")
    states = [task.status.state for task in plane.tasks(migrate)]
    assert [State.SHUTDOWN, *([State.RUNNING] if repeats else [])] == states
    assert repeats != runs.was_interrupted(plane.get(migrate))


async def test_node_that_shuts_down_keeps_its_tasks_but_gets_no_new_ones(plane):
    db = await plane.deploy(service())
    await plane.announce(plane.agents["a"], shutdown.Phase.STOPPING)
    web = await plane.deploy(service("web"))
    assert (plane.nodes_of(db), plane.nodes_of(web)) == (["a"], [])
    await plane.connect("b")
    await plane.shut_down("a")
    assert nodes.is_down(plane.node("a"))
    assert plane.nodes_of(db) == ["b"]


async def test_task_assigned_just_before_the_shutdown_is_not_lost(plane):
    plane.behaviour = lambda task: State.RUNNING if task.node_id == "b" else State.ASSIGNED
    migrate = await plane.deploy(job())
    await plane.shut_down("a")
    await plane.connect("b")
    assert plane.nodes_of(migrate) == ["b"]


@pytest.mark.parametrize("window", [0, 60])
@pytest.mark.parametrize(("local", "expected"), [(1, ["a"]), (2, [])])
async def test_local_restarts_count_as_attempts(plane, local, expected, window):
    policy = {"condition": Condition.ANY, "max_attempts": 2, "window": {"seconds": window}}
    db = await plane.deploy(service(restart=policy))
    status = api.TaskStatus(state=State.FAILED)
    conditions.set_local_restarts(status, local)
    await plane.send(plane.agents["a"], plane.running(db)[0], status)
    await plane.wait(10)
    assert plane.nodes_of(db) == expected


async def test_start_order_holds_after_a_reboot(plane):
    db = await plane.deploy(service())
    web = await plane.deploy(service("web", labels={"swarmd.depends-on": "db=healthy"}))
    await plane.shut_down("a")
    plane.behaviour = lambda task: State.STARTING if task.service_id == db.id else State.RUNNING
    await plane.connect("a")
    assert not plane.running(web)
    await plane.report(plane.desired(db)[0], State.RUNNING)
    assert plane.nodes_of(web) == ["a"]


async def test_dependency_that_failed_has_started(plane):
    await plane.crash(await plane.deploy(service("cleaner", restart={"condition": Condition.NONE})))
    site = await plane.deploy(service("site", labels={"swarmd.depends-on": "cleaner"}))
    assert plane.nodes_of(site) == ["a"]


async def deploy_with_migration(plane, replicas=1):
    migrate = await plane.deploy(job())
    await plane.report(plane.running(migrate)[0], State.COMPLETE)
    web = service("web", replicas=replicas, labels={"swarmd.depends-on": "migrate=completed"})
    return migrate, await plane.deploy(web)


async def fail_again(plane, migrate):
    await plane.update(migrate, next_release)
    await plane.crash(migrate)


def releases(plane, svc):
    return [task.spec.container.dir for task in plane.running(svc)]


@pytest.mark.parametrize("replicas", [1, None])
async def test_old_release_keeps_running_after_a_failed_migration(plane, replicas):
    migrate, web = await deploy_with_migration(plane, replicas)
    await fail_again(plane, migrate)
    await plane.update(web, next_release)
    await plane.crash(web)
    assert releases(plane, web) == ["/srv/v1"]
    await plane.shut_down("a")
    await plane.connect("a")
    assert releases(plane, web) == ["/srv/v1"]
    await plane.update(migrate, next_release)
    await plane.report(plane.running(migrate)[0], State.COMPLETE)
    await plane.wait(5)
    assert releases(plane, web) == ["/srv/v2"]


async def test_rollback_does_not_wait_but_undoing_it_does(plane):
    def roll_back(stored):
        current = api.Service(spec=stored.spec, spec_version=stored.spec_version)
        stored.spec.CopyFrom(stored.previous_spec)
        stored.spec_version.CopyFrom(stored.previous_spec_version)
        stored.previous_spec.CopyFrom(current.spec)
        stored.previous_spec_version.CopyFrom(current.spec_version)
        stored.update_status.state = api.UpdateStatus.UpdateState.ROLLBACK_STARTED

    migrate, web = await deploy_with_migration(plane)
    await plane.update(web, next_release)
    assert releases(plane, web) == ["/srv/v2"]
    await fail_again(plane, migrate)
    for _ in range(2):
        await plane.change(web, roll_back)
        await plane.wait(10)
        assert releases(plane, web) == ["/srv/v1"]


async def test_service_restart_does_not_wait(plane):
    migrate, web = await deploy_with_migration(plane)
    await fail_again(plane, migrate)
    await plane.update(web, lambda spec: setattr(spec.task, "force_update", 1))
    assert [task.spec.force_update for task in plane.running(web)] == [1]


async def interrupt_scheduled_run(plane, overlap="skip"):
    """Shut node a down during the first run of a global job, which completes on node b."""
    await plane.connect("b")
    backup = job("backup", "global_job")
    backup.spec.annotations.labels["swarmd.cron"] = "* * * * *"
    backup.spec.annotations.labels["swarmd.cron.overlap"] = overlap
    backup.spec.annotations.labels["swarmd.node-loss"] = "replace"
    await plane.deploy(backup)
    await plane.wait(45)
    await plane.shut_down("a")
    await plane.report(plane.running(backup)[0], State.COMPLETE)
    return backup


async def test_scheduled_global_job_resumes_its_run(plane):
    backup = await interrupt_scheduled_run(plane)
    await plane.wait(20)
    await plane.connect("a")
    assert plane.nodes_of(backup) == ["a"]
    await plane.report(plane.running(backup)[0], State.COMPLETE)
    assert plane.get(backup).update_status.message.startswith("run 1 completed")


@pytest.mark.parametrize("overlap", ["skip", "queue", "replace"])
async def test_node_that_stays_down_does_not_block_the_next_run(plane, overlap):
    backup = await interrupt_scheduled_run(plane, overlap)
    await plane.wait(60)
    assert services.job_iteration(plane.get(backup)) == 2
    assert runs.active(plane.get(backup))
    assert [task.node_id for task in plane.desired(backup) if task.job_iteration.index == 2] == [
        "b"
    ]


async def test_dependency_change_reaches_running_tasks(plane):
    await plane.deploy(service())
    web = await plane.deploy(service("web"))
    (task,) = plane.running(web)
    await plane.update(
        web, lambda spec: spec.annotations.labels.update({"swarmd.depends-on": "db"})
    )
    assert list(options.of_task(plane.get(task)).depends_on) == ["db"]
    await plane.stop()
    await plane.update(web, lambda spec: spec.annotations.labels.clear())
    await plane.start_leader()
    assert not options.of_task(plane.get(task)).depends_on
    assert plane.running(web) == [plane.get(task)]
