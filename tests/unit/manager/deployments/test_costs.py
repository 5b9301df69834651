"""The work of a deployment is counted here. `bench.supervisord` measures its time."""

import asyncio
from unittest import mock

from swarmd.api.protos.deployments_pb2 import Deployment, GetDeploymentRequest
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.deployments.stacks import member, migration
from workers.manager.deployments import statuses
from workers.manager.deployments.tracking import Succeed, Tracker


def spy(owner, name):
    return mock.patch.object(owner, name, wraps=getattr(owner, name))


def stack(version):
    return [member(f"app{number}", version, replicas=1) for number in range(30)]


async def test_services_share_their_commits(plane):
    for version in (1, 2):
        with spy(plane.store, "_write") as commit:
            assert Deployment.SUCCEEDED == (await plane.run(*stack(version))).state
        assert commit.call_count <= 15


async def test_converged_services_are_not_evaluated_while_another_is_awaited(plane):
    plane.slow.add(("migrate", 1))
    await plane.finish(await plane.begin(migration(1), *stack(1)[:3]), 10)
    with spy(statuses, "_evaluate") as evaluate:
        await plane.wait(5)
    assert {"migrate"} == {call.args[1].spec.annotations.name for call in evaluate.call_args_list}


async def test_monitor_period_counts_from_the_start_of_the_tasks(plane):
    deployment = await plane.begin(member("web", 1, update={"monitor": {"seconds": 1}}))
    tx, now, tracker = plane.store.view(), plane.clock.now(), Tracker(None)
    tracker.decide(tx, Deployment(), now, 0.0)  # a check before the tasks existed
    assert tracker.decide(tx, deployment, now + 0.75, 0.75) is None
    assert isinstance(tracker.decide(tx, deployment, now + 1, 1.0), Succeed)
    assert Tracker(None).decide(tx, deployment, now + 5, 5.0) is None  # as for a new leader


async def test_progress_of_many_replicas_is_reported_less_often(plane):
    deployment = plane.get(await plane.begin(member("web", 1, replicas=140)))
    request = GetDeploymentRequest(id=deployment.id, known_version=deployment.meta.version.index)
    call = asyncio.create_task(plane.deployments.GetDeployment(request, client()))
    await plane.settle()
    await plane.advance(0.6)
    assert not call.done()
    await plane.advance(0.2)
    assert [140] == [entry.desired for entry in call.result().progress]
