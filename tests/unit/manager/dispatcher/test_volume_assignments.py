"""Tests for volume assignments and unpublish reports."""

from swarmd import api
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import Agent, Cluster, run_pending, with_timeout

State = api.VolumePublishStatus.State
Action = api.AssignmentChange.AssignmentAction


def volume(*secrets: api.Secret, **states: int) -> api.Volume:
    """Build a volume with these publish states by node ID."""
    result = builders.volume()
    result.spec.driver.name = "d"
    result.volume_info.volume_id = "disk"
    result.volume_info.volume_context["made"] = "yes"
    for secret in secrets:
        result.spec.secrets.add(key="k", secret=secret.id)
    for node_id, state in states.items():
        result.publish_status.add(node_id=node_id, state=state, publish_context={"on": node_id})
    return result


def summarize(message: api.AssignmentsMessage) -> list[str]:
    """Format each change as "+kind" or "-kind"."""
    return [
        ("-" if change.action == Action.REMOVE else "+")
        + (change.assignment.WhichOneof("item") or "")
        for change in message.changes
    ]


async def set_state(
    cluster: Cluster, target: api.Volume, state: int | None, on: str = "n1"
) -> None:
    """Set the volume's publish state on a node, or remove it if `state` is None."""

    def change(copy: api.Volume) -> None:
        kept = [entry for entry in copy.publish_status if entry.node_id != on]
        del copy.publish_status[:]
        copy.publish_status.extend(kept)
        if state is not None:
            copy.publish_status.add(node_id=on, state=state)

    await cluster.edit("volumes", target.id, change)


async def register_agent(cluster: Cluster) -> Agent:
    agent = await cluster.agent()
    await agent.register()
    return agent


async def test_volume_assignment_follows_publish_state(
    cluster: Cluster,
) -> None:
    agent, secret = await register_agent(cluster), builders.secret()
    data = volume(secret, n1=State.PENDING_PUBLISH, n2=State.PUBLISHED)
    await cluster.create("secrets", secret)
    await cluster.create("volumes", data)
    stream = agent.assignments()
    assert [] == summarize(await with_timeout(anext(stream)))
    cluster.clock.advance(seconds=1)
    await set_state(cluster, data, State.PUBLISHED)
    message = await with_timeout(anext(stream))
    assert ["+secret", "+volume"] == sorted(summarize(message))
    assigned = next(x.assignment.volume for x in message.changes if x.assignment.volume.id)
    assert (data.id, "disk", "d") == (assigned.id, assigned.volume_id, assigned.driver.name)
    assert {"made": "yes"} == dict(assigned.volume_context)
    cluster.clock.advance(seconds=1)
    await set_state(cluster, data, State.PENDING_NODE_UNPUBLISH)
    message = await with_timeout(anext(stream))
    assert ["-volume"] == summarize(message)
    assert "disk" == message.changes[0].assignment.volume.volume_id
    cluster.clock.advance(seconds=1)
    await set_state(cluster, data, State.PENDING_UNPUBLISH)
    assert ["-secret"] == summarize(await with_timeout(anext(stream)))


async def test_new_stream_includes_published_and_unpublishing_volumes(cluster: Cluster) -> None:
    agent = await register_agent(cluster)
    published, unpublishing = volume(n1=State.PUBLISHED), volume(n1=State.PENDING_NODE_UNPUBLISH)
    released, elsewhere = volume(n1=State.PENDING_UNPUBLISH), volume(n2=State.PUBLISHED)
    await cluster.create("volumes", published, unpublishing, released, elsewhere)
    message = await with_timeout(anext(agent.assignments()))
    assert ["+volume", "-volume"] == summarize(message)
    assert [published.id, unpublishing.id] == [
        entry.assignment.volume.id for entry in message.changes
    ]
    assert "n1" == message.changes[0].assignment.volume.publish_context["on"]


async def test_force_removed_volume_is_unassigned(cluster: Cluster) -> None:
    agent, data = await register_agent(cluster), volume(n1=State.PUBLISHED)
    await cluster.create("volumes", data)
    stream = agent.assignments()
    assert ["+volume"] == summarize(await with_timeout(anext(stream)))
    cluster.clock.advance(seconds=1)
    await cluster.change(lambda tx: tx.volumes.delete(data.id))
    assert ["-volume"] == summarize(await with_timeout(anext(stream)))


async def test_changes_on_other_nodes_are_not_sent(cluster: Cluster) -> None:
    agent, data = await register_agent(cluster), volume(n1=State.PUBLISHED)
    other = volume(n1=State.PENDING_PUBLISH)
    await cluster.create("volumes", data, other)
    stream = agent.assignments()
    assert ["+volume"] == summarize(await with_timeout(anext(stream)))
    cluster.clock.advance(seconds=1)
    await set_state(cluster, data, State.PUBLISHED, on="n2")
    await set_state(cluster, other, State.PUBLISHED)
    message = await with_timeout(anext(stream))
    assert [other.id] == [entry.assignment.volume.id for entry in message.changes]


async def test_stale_unpublish_report_is_ignored(cluster: Cluster) -> None:
    agent, data = await register_agent(cluster), volume(n1=State.PUBLISHED)
    probe = volume(n1=State.PENDING_NODE_UNPUBLISH)
    await cluster.create("volumes", data, probe)
    request = api.UpdateVolumeStatusRequest(session_id=agent.session_id)
    request.updates.add(id=data.id, unpublished=True)
    request.updates.add(id=probe.id, unpublished=True)
    request.updates.add(id="gone", unpublished=True)
    await cluster.dispatcher.UpdateVolumeStatus(request, agent.context)

    def state(target: api.Volume) -> int:
        stored = cluster.store.view().volumes.get(target.id)
        assert stored is not None
        return stored.publish_status[0].state

    for _ in range(5):
        await run_pending()
    assert State.PENDING_UNPUBLISH == state(probe)
    assert State.PUBLISHED == state(data)
