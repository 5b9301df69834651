"""A node that missed the update of a global service catches up without a rollout."""

import pytest

from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import config, service, version


@pytest.mark.parametrize("order", ["STOP_FIRST", "START_FIRST"])
@pytest.mark.parametrize(("state", "expected"), [(State.RUNNING, "v2"), (State.REJECTED, "v1")])
async def test_node_ends_with_one_running_task(cluster, order, state, expected):
    agent = service("agent", update=config(order))
    getattr(agent.spec, "global").SetInParent()
    await cluster.deploy(agent)
    await cluster.set_node("a", availability="PAUSE")
    await cluster.update(agent, version("v2"))
    await cluster.behave(v2=state)

    await cluster.set_node("a", availability="ACTIVE")
    await cluster.advance(60)

    assert [expected] == cluster.versions(agent)
