"""Services written for swarm-cronjob run by their labels; the clock begins at 22:13:20 UTC."""

import pytest

from tests.support import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State

MINUTE = 60


def of_cronjob(schedule="* * * * *", **how):
    told = {f"swarm.cronjob.{name.replace('_', '-')}": value for name, value in how.items()}
    told |= {"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": schedule}
    built = builders.service(replicas=0, labels=told)
    built.spec.task.restart.condition = 0  # none
    return built


def runs(cluster, service):
    return cluster.get(service).spec.task.force_update


async def test_a_service_with_no_replicas_runs_by_its_labels():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await cluster.create(backup := of_cronjob())
        await cluster.start_leader()
        await cluster.advance(39)
        assert [] == cluster.tasks(backup)
        await cluster.advance(1)
        assert [State.COMPLETE] == [task.status.state for task in cluster.tasks(backup)]
        await cluster.advance(2 * MINUTE)
        assert (3, 3) == (runs(cluster, backup), len(cluster.tasks(backup)))


async def test_as_many_replicas_run_as_its_label_says():
    async with Cluster() as cluster:
        await cluster.create(backup := of_cronjob("14 22 * * *", replicas="3"))
        await cluster.start_leader()
        await cluster.advance(MINUTE)
        assert 3 == len(cluster.running(backup))


@pytest.mark.parametrize(("skips", "expected"), [("true", 1), ("false", 3)])
async def test_what_runs_still_is_replaced_unless_it_is_to_be_skipped(skips, expected):
    async with Cluster() as cluster:
        await cluster.create(backup := of_cronjob(skip_running=skips))
        await cluster.start_leader()
        await cluster.advance(3 * MINUTE)
        assert expected == runs(cluster, backup)
        (at_work,) = cluster.running(backup)
        await cluster.report(at_work, State.COMPLETE)
        assert expected == runs(cluster, backup)  # what was skipped is not made up for


async def test_a_new_leader_neither_doubles_a_run_nor_makes_up_for_old_ones():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await cluster.create(backup := of_cronjob())
        await cluster.start_leader()
        await cluster.advance(MINUTE)
        await cluster.start_leader()
        assert 1 == runs(cluster, backup)
        await cluster.stop()
        await cluster.advance(600)
        await cluster.start_leader()
        assert 2 == runs(cluster, backup)  # the one that was due within the last minute


@pytest.mark.parametrize(("replicas", "expected"), [(1, 0), (0, 1)])
async def test_where_swarm_cronjob_runs_itself_ours_stands_back(replicas, expected):
    async with Cluster() as cluster:
        itself = builders.service(replicas=replicas, name="cronjob")
        itself.spec.task.container.image = (
            "docker.io/crazymax/swarm-cronjob:latest@sha256:" + "0" * 64
        )
        await cluster.create(itself, backup := of_cronjob())
        await cluster.start_leader()
        await cluster.advance(MINUTE)
        assert expected == runs(cluster, backup)
