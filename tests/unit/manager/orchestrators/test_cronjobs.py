"""Services labelled for swarm-cronjob. The fake clock starts at 22:13:20 UTC."""

import pytest

from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State

MINUTE = 60


def cronjob_service(schedule="* * * * *", **options):
    labels = {f"swarm.cronjob.{name.replace('_', '-')}": value for name, value in options.items()}
    labels |= {"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": schedule}
    service = builders.service(replicas=0, labels=labels)
    service.spec.task.restart.condition = 0  # none
    return service


def run_count(cluster, service):
    return cluster.get(service).spec.task.force_update


async def test_zero_replica_service_runs_on_schedule():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await cluster.create(backup := cronjob_service())
        await cluster.start_leader()
        await cluster.advance(39)
        assert [] == cluster.tasks(backup)
        await cluster.advance(1)
        assert [State.COMPLETE] == [task.status.state for task in cluster.tasks(backup)]
        await cluster.advance(2 * MINUTE)
        assert (3, 3) == (run_count(cluster, backup), len(cluster.tasks(backup)))


async def test_replica_count_comes_from_label():
    async with Cluster() as cluster:
        await cluster.create(backup := cronjob_service("14 22 * * *", replicas="3"))
        await cluster.start_leader()
        await cluster.advance(MINUTE)
        assert 3 == len(cluster.running(backup))


@pytest.mark.parametrize(("skips", "expected"), [("true", 1), ("false", 3)])
async def test_running_task_is_replaced_unless_skip_running(skips, expected):
    async with Cluster() as cluster:
        await cluster.create(backup := cronjob_service(skip_running=skips))
        await cluster.start_leader()
        await cluster.advance(3 * MINUTE)
        assert expected == run_count(cluster, backup)
        (task,) = cluster.running(backup)
        await cluster.report(task, State.COMPLETE)
        assert expected == run_count(cluster, backup)  # skipped runs are not queued


async def test_new_leader_does_not_repeat_or_backfill_runs():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await cluster.create(backup := cronjob_service())
        await cluster.start_leader()
        await cluster.advance(MINUTE)
        await cluster.start_leader()
        assert 1 == run_count(cluster, backup)
        await cluster.stop()
        await cluster.advance(600)
        await cluster.start_leader()
        assert 2 == run_count(cluster, backup)  # the one that was due within the last minute


@pytest.mark.parametrize(("replicas", "expected"), [(1, 0), (0, 1)])
async def test_no_runs_while_swarm_cronjob_is_deployed(replicas, expected):
    async with Cluster() as cluster:
        cronjob = builders.service(replicas=replicas, name="cronjob")
        cronjob.spec.task.container.image = (
            "docker.io/crazymax/swarm-cronjob:latest@sha256:" + "0" * 64
        )
        await cluster.create(cronjob, backup := cronjob_service())
        await cluster.start_leader()
        await cluster.advance(MINUTE)
        assert expected == run_count(cluster, backup)
