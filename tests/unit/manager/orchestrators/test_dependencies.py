"""Start and update ordering with `swarmd.depends-on`."""

import pytest

from swarmd import api
from swarmd.rules.settings import options
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State


def service(name, depends_on="", replicas=1):
    return builders.service(
        name=name, replicas=replicas, labels={"swarmd.depends-on": depends_on} if depends_on else {}
    )


def job(name, total=1):
    result = builders.service(name=name)
    result.spec.replicated_job.max_concurrent = total
    result.spec.replicated_job.total_completions = total
    result.spec.task.restart.condition = api.RestartPolicy.RestartCondition.NONE
    return result


def states_by_service(**states):
    """Return an agent behaviour that reports a fixed state for each named service."""
    return lambda task: states.get(task.service_annotations.name, State.RUNNING)


@pytest.mark.parametrize(
    ("condition", "initial", "final"),
    [
        ("started", State.PREPARING, State.STARTING),
        ("healthy", State.STARTING, State.RUNNING),
        ("completed", State.RUNNING, State.COMPLETE),
    ],
)
async def test_task_waits_in_ready_until_condition_is_met(condition, initial, final):
    async with Cluster() as cluster:
        cluster.behaviour = states_by_service(db=initial)
        await cluster.start_leader()
        db = job("db") if condition == "completed" else service("db")
        await cluster.create(db, web := service("web", depends_on=f"db={condition}", replicas=2))
        await cluster.advance(60)
        assert [State.READY] * 2 == [task.status.state for task in cluster.tasks(web)]
        cluster.behaviour = states_by_service(db=final)
        await cluster.settle()
        assert 2 == len(cluster.running(web))


async def test_dependency_wait_survives_leader_change():
    async with Cluster() as cluster:
        cluster.behaviour = states_by_service(db=State.STARTING)
        await cluster.create(service("db"), web := service("web", depends_on="db=healthy"))
        await cluster.start_leader()
        await cluster.start_leader()
        assert [] == cluster.running(web)
        await cluster.stop()
        cluster.behaviour = states_by_service()
        await cluster.settle()
        await cluster.start_leader()
        assert 1 == len(cluster.running(web))


async def test_failed_dependency_neither_stops_a_task_nor_blocks_its_restart():
    async with Cluster() as cluster:
        await cluster.create(db := service("db"), web := service("web", depends_on="db=healthy"))
        await cluster.start_leader()
        (first,) = cluster.running(web)
        cluster.behaviour = states_by_service(db=State.STARTING)
        await cluster.report(cluster.running(db)[0], State.FAILED)
        await cluster.advance(30)
        assert [first.id] == [task.id for task in cluster.running(web)]
        await cluster.report(first, State.FAILED)
        assert 1 == len(cluster.running(web))


@pytest.mark.parametrize("removed", [True, False])
async def test_removed_or_empty_dependency_does_not_block(removed):
    async with Cluster() as cluster:
        cluster.behaviour = states_by_service(db=State.STARTING)
        await cluster.create(db := service("db"), web := service("web", depends_on="db=healthy"))
        await cluster.start_leader()
        assert [] == cluster.running(web)
        if removed:
            await cluster.delete(db)
        else:
            await cluster.update(db, lambda spec: setattr(spec.replicated, "replicas", 0))
        assert 1 == len(cluster.running(web))


async def test_old_tasks_run_until_dependencies_are_updated():
    async with Cluster() as cluster:
        cluster.behaviour = states_by_service(migrate=State.COMPLETE)
        await cluster.create(
            migrate := job("migrate"), web := service("web", depends_on="migrate=completed")
        )
        await cluster.start_leader()
        (old,) = cluster.running(web)
        cluster.behaviour = states_by_service()

        def change(spec):
            spec.task.container.env[:] = ["VERSION=2"]

        await cluster.update(migrate, change)
        await cluster.update(web, change)
        await cluster.advance(60)
        assert [old.id] == [task.id for task in cluster.running(web)]
        await cluster.report(cluster.running(migrate)[0], State.COMPLETE)
        await cluster.advance(2)
        (new,) = cluster.running(web)
        assert ["VERSION=2"] == list(new.spec.container.env)


async def deploy_with_failing_migration(cluster, labels):
    """Run a release, then raise `force_update` and set labels while its migration fails."""
    cluster.behaviour = states_by_service(migrate=State.COMPLETE)
    web = service("web", depends_on="migrate=completed")
    web.spec.task.container.image = "host"
    await cluster.create(migrate := job("migrate"), web)
    await cluster.start_leader()
    (old,) = cluster.running(web)
    cluster.behaviour = states_by_service(migrate=State.FAILED)

    def change(spec):
        spec.annotations.labels.update(labels)
        spec.task.force_update += 1

    await cluster.update(migrate, change)
    await cluster.update(web, change)
    await cluster.advance(60)
    return migrate, web, old


@pytest.mark.parametrize(
    "option",
    [
        option
        for option in options.OPTIONS.values()
        if option.scope is options.Scope.PROCESS
        or option.name.startswith(("restart_mem", "health"))
    ],
    ids=lambda option: option.name,
)
async def test_change_of_an_option_waits_for_the_migration(option):
    value = option.example
    if option.parse(value) == option.default_value:
        value = str(not option.default_value).lower()
    async with Cluster() as cluster:
        migrate, web, old = await deploy_with_failing_migration(cluster, {option.label: value})
        assert [old.id] == [task.id for task in cluster.running(web)]

        await cluster.report(old, State.FAILED)
        await cluster.advance(60)
        (restarted,) = cluster.running(web)
        assert option.label not in restarted.service_annotations.labels

        cluster.behaviour = states_by_service(migrate=State.COMPLETE)
        await cluster.update(migrate, lambda spec: spec.task.container.env.append("FIXED=1"))
        await cluster.advance(60)
        (new,) = cluster.running(web)
        assert value == new.service_annotations.labels[option.label]


async def test_restart_does_not_wait_for_the_migration():
    async with Cluster() as cluster:
        _, web, _ = await deploy_with_failing_migration(cluster, {"team": "shop"})
        assert [1] == [task.spec.force_update for task in cluster.running(web)]


async def test_task_starts_when_dependency_label_is_removed():
    async with Cluster() as cluster:
        web = builders.service("web", labels={"swarmd.depends-on": "db=completed"})
        await cluster.create(builders.service("db"), web)
        await cluster.start_leader()
        assert [] == cluster.running(web)
        await cluster.change(web, lambda updated: updated.spec.annotations.labels.clear())
        assert 1 == len(cluster.running(web))


@pytest.mark.parametrize("state", [State.ORPHANED, State.REJECTED])
async def test_job_task_that_ends_while_it_waits_is_replaced_once_the_condition_is_met(state):
    async with Cluster() as cluster:
        cluster.behaviour = states_by_service(db=State.STARTING)
        load = job("load", total=2)
        load.spec.annotations.labels["swarmd.depends-on"] = "db=healthy"
        load.spec.task.restart.condition = api.RestartPolicy.ON_FAILURE
        await cluster.create(service("db"), load)
        await cluster.start_leader()
        await cluster.report(cluster.tasks(load)[0], state)
        await cluster.advance(60)
        assert [state, State.READY] == [task.status.state for task in cluster.tasks(load)]
        cluster.behaviour = states_by_service(load=State.COMPLETE)
        await cluster.advance(60)
        assert [State.COMPLETE] * 2 == [task.status.state for task in cluster.desired(load)]
