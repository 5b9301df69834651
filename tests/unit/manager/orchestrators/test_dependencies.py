"""Tasks wait for what their service depends on, and an update goes there first."""

import pytest

from swarmd import api
from tests.support import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State


def service(name, on="", replicas=1):
    return builders.service(
        name=name, replicas=replicas, labels={"swarmd.depends-on": on} if on else {}
    )


def job(name, total=1):
    built = builders.service(name=name)
    built.spec.replicated_job.max_concurrent = total
    built.spec.replicated_job.total_completions = total
    built.spec.task.restart.condition = api.RestartPolicy.RestartCondition.NONE
    return built


def behaves(**states):
    """By service."""
    return lambda task: states.get(task.service_annotations.name, State.RUNNING)


@pytest.mark.parametrize(
    ("condition", "at_first", "then"),
    [
        ("started", State.PREPARING, State.STARTING),
        ("healthy", State.STARTING, State.RUNNING),
        ("completed", State.RUNNING, State.COMPLETE),
    ],
)
async def test_a_task_waits_prepared_until_its_dependency_is_so_far(condition, at_first, then):
    async with Cluster() as cluster:
        cluster.behaviour = behaves(db=at_first)
        await cluster.start_leader()
        db = job("db") if condition == "completed" else service("db")
        await cluster.create(db, web := service("web", on=f"db={condition}", replicas=2))
        await cluster.advance(60)
        assert [State.READY] * 2 == [task.status.state for task in cluster.tasks(web)]
        cluster.behaviour = behaves(db=then)
        await cluster.settle()
        assert 2 == len(cluster.running(web))


async def test_a_new_leader_waits_on_and_then_goes_on():
    async with Cluster() as cluster:
        cluster.behaviour = behaves(db=State.STARTING)
        await cluster.create(service("db"), web := service("web", on="db=healthy"))
        await cluster.start_leader()
        await cluster.start_leader()
        assert [] == cluster.running(web)
        await cluster.stop()
        cluster.behaviour = behaves()
        await cluster.settle()
        await cluster.start_leader()
        assert 1 == len(cluster.running(web))


async def test_failed_dependency_neither_stops_a_task_nor_blocks_its_restart():
    async with Cluster() as cluster:
        await cluster.create(db := service("db"), web := service("web", on="db=healthy"))
        await cluster.start_leader()
        (first,) = cluster.running(web)
        cluster.behaviour = behaves(db=State.STARTING)
        await cluster.report(cluster.running(db)[0], State.FAILED)
        await cluster.advance(30)
        assert [first.id] == [task.id for task in cluster.running(web)]
        await cluster.report(first, State.FAILED)
        assert 1 == len(cluster.running(web))


@pytest.mark.parametrize("gone", [True, False])
async def test_a_dependency_that_is_removed_or_has_no_replicas_holds_nobody(gone):
    async with Cluster() as cluster:
        cluster.behaviour = behaves(db=State.STARTING)
        await cluster.create(db := service("db"), web := service("web", on="db=healthy"))
        await cluster.start_leader()
        assert [] == cluster.running(web)
        if gone:
            await cluster.delete(db)
        else:
            await cluster.update(db, lambda spec: setattr(spec.replicated, "replicas", 0))
        assert 1 == len(cluster.running(web))


async def test_an_update_goes_to_dependencies_first_and_old_tasks_run_meanwhile():
    async with Cluster() as cluster:
        cluster.behaviour = behaves(migrate=State.COMPLETE)
        await cluster.create(
            migrate := job("migrate"), web := service("web", on="migrate=completed")
        )
        await cluster.start_leader()
        (old,) = cluster.running(web)
        cluster.behaviour = behaves()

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


async def test_a_task_starts_when_its_service_depends_on_nobody_any_more():
    async with Cluster() as cluster:
        web = builders.service("web", labels={"swarmd.depends-on": "db=completed"})
        await cluster.create(builders.service("db"), web)
        await cluster.start_leader()
        assert [] == cluster.running(web)
        await cluster.change(web, lambda own: own.spec.annotations.labels.clear())
        assert 1 == len(cluster.running(web))
