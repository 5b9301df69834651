"""A new task that crashes after its monitor period, while the deployment waits for another one."""

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration


@pytest.mark.parametrize(
    ("crashes", "state", "version"), [(1, Deployment.SUCCEEDED, 2), (3, Deployment.ROLLED_BACK, 1)]
)
async def test_outcome_waits_until_the_replica_is_stable_or_failing(plane, crashes, state, version):
    await plane.run(migration(1), member("worker", 1, replicas=1))
    plane.slow.add(("migrate", 2))
    specs = migration(2), member("worker", 2, replicas=1)
    deployment = await plane.begin(*specs, rollback_on_failure=True)
    await plane.wait(20)
    await plane.crash(plane.service("worker"))
    plane.slow.clear()
    await plane.report(plane.running(plane.service("migrate"))[0], State.COMPLETE)
    for _ in range(crashes - 1):
        await plane.wait(20)
        await plane.crash(plane.service("worker"))
    assert state == (await plane.finish(deployment)).state
    assert [version] == plane.versions("worker")
