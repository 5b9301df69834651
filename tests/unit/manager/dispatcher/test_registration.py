"""Tests for agent registration and the Session stream."""

from dataclasses import replace

import pytest

from swarmd import api
from swarmd.errors import UnavailableError
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import (
    DOWN,
    READY,
    Agent,
    Cluster,
    drain_stream,
    state_of,
    with_timeout,
)
from workers.manager.dispatcher.server import DispatcherStoppedError
from workers.manager.dispatcher.sessions import (
    NodeNotFoundError,
    NodeNotRegisteredError,
    SessionInvalidError,
)


async def test_registered_node_is_ready_with_its_address_and_description(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    message = await agent.register(hostname="web-1")
    node = cluster.node("n1")
    assert (READY, "", "10.0.0.7") == (node.status.state, node.status.message, node.status.addr)
    assert "web-1" == node.description.hostname
    assert node == message.node


async def test_session_includes_managers_keys_and_root_ca(cluster: Cluster) -> None:
    manager = builders.node("m1", role=api.NodeRole.MANAGER)
    manager.manager_status.addr = "10.0.0.1:4242"
    await cluster.create("nodes", manager)
    key = api.EncryptionKey(subsystem="gossip", key=b"k")
    stored = cluster.store.view().clusters.find()[0]

    def edit(copy: api.Cluster) -> None:
        copy.root_ca.ca_cert = b"root"
        copy.network_bootstrap_keys.append(key)

    await cluster.edit("clusters", stored.id, edit)
    message = await (await cluster.agent()).register()
    peer = api.Peer(node_id=manager.id, addr="10.0.0.1:4242")
    assert [api.WeightedPeer(peer=peer, weight=10)] == list(message.managers)
    assert [key] == list(message.network_bootstrap_keys)
    assert b"root" == message.RootCA


async def test_wildcard_manager_is_listed_at_address_used_by_agent(
    cluster: Cluster,
) -> None:
    """The addresses of the other managers are not rewritten."""
    for name in ("manager", "other"):
        manager = builders.node(name, role=api.NodeRole.MANAGER)
        manager.id = name
        manager.manager_status.addr = f"10.0.0.1:{len(name)}"
        await cluster.create("nodes", manager)
    await cluster.stop()
    cluster.make_dispatcher(wildcard_port=4242)
    await cluster.start()
    agent = await cluster.agent()
    for host, expected in (("192.168.7.1", "192.168.7.1:4242"), ("fd00::1", "[fd00::1]:4242")):
        agent.context.caller = replace(agent.context.caller, server_host=host)
        message = await agent.register()
        assert {expected, "10.0.0.1:5"} == {entry.peer.addr for entry in message.managers}


async def test_remote_agent_never_receives_loopback_address(cluster: Cluster) -> None:
    for name, addr in (("manager", "127.0.0.1:4242"), ("m2", "localhost:1"), ("m3", "10.0.0.3:1")):
        manager = builders.node(name, role=api.NodeRole.MANAGER)
        manager.id, manager.manager_status.addr = name, addr
        await cluster.create("nodes", manager)
    agent = await cluster.agent()
    addresses = {}
    for source, reached in (("10.0.0.7", "10.0.0.1"), ("127.0.0.1", "127.0.0.1")):
        caller = replace(agent.context.caller, remote_addr=f"{source}:5000", server_host=reached)
        agent.context.caller = caller
        addresses[source] = {entry.peer.addr for entry in (await agent.register()).managers}
    assert {"10.0.0.1:4242", "10.0.0.3:1"} == addresses["10.0.0.7"]
    assert {"127.0.0.1:4242", "localhost:1", "10.0.0.3:1"} == addresses["127.0.0.1"]


async def test_session_streams_node_and_cluster_changes(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    await agent.register()
    drain = api.NodeSpec.Availability.DRAIN
    await cluster.edit("nodes", "n1", lambda copy: setattr(copy.spec, "availability", drain))
    assert drain == (await with_timeout(anext(agent.session))).node.spec.availability
    stored = cluster.store.view().clusters.find()[0]
    await cluster.edit("clusters", stored.id, lambda copy: setattr(copy.root_ca, "ca_cert", b"new"))
    message = await with_timeout(anext(agent.session))
    assert (b"new", agent.session_id) == (message.RootCA, message.session_id)


async def test_unknown_node_is_not_found(cluster: Cluster) -> None:
    with pytest.raises(NodeNotFoundError):
        await Agent(cluster.dispatcher, "unknown").register()


async def test_calls_require_valid_session(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    with pytest.raises(NodeNotRegisteredError):
        await agent.heartbeat()
    await agent.register()
    agent.session_id = "wrong"
    with pytest.raises(SessionInvalidError):
        await agent.heartbeat()
    with pytest.raises(SessionInvalidError):
        await anext(agent.assignments())
    with pytest.raises(SessionInvalidError):
        await agent.report()


async def test_valid_session_is_resumed(cluster: Cluster) -> None:
    agent = await cluster.agent()
    first = (await agent.register(hostname="old")).session_id
    assert first == (await agent.register(first, hostname="new")).session_id
    assert "new" == cluster.node("n1").description.hostname


async def test_new_session_closes_old_streams(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    old_session, old_stream = agent.session, agent.assignments()
    await anext(old_stream)
    await agent.register()
    for stream in (old_session, old_stream):
        with pytest.raises(SessionInvalidError):
            await drain_stream(stream)


async def test_fifth_registration_in_eight_seconds_is_refused(cluster: Cluster) -> None:
    agent = await cluster.agent()
    for _ in range(4):
        await agent.register()
    with pytest.raises(UnavailableError):
        await agent.register()


async def test_closed_stream_leaves_the_node_ready_until_heartbeats_fail(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    await agent.register()
    await agent.session.aclose()
    await cluster.advance(10)
    assert READY == cluster.node("n1").status.state
    await cluster.advance(7)
    await cluster.wait(lambda: state_of(cluster.node("n1")) == (DOWN, "heartbeat failure"))


async def test_node_removal_closes_session(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    stream = agent.assignments()
    await anext(stream)
    await cluster.change(lambda tx: tx.nodes.delete("n1"))
    for open_stream in (agent.session, stream):
        with pytest.raises(NodeNotRegisteredError):
            await drain_stream(open_stream)
    with pytest.raises(NodeNotFoundError):
        await agent.register()


async def test_stopped_dispatcher_rejects_calls(idle: Cluster) -> None:
    agent = await idle.agent()
    with pytest.raises(DispatcherStoppedError, match="dispatcher is stopped"):
        await agent.register()
    await idle.start()
    await agent.register()
    stream = agent.assignments()
    await anext(stream)
    await idle.stop()
    for open_stream in (agent.session, stream):
        with pytest.raises(DispatcherStoppedError):
            await drain_stream(open_stream)
    with pytest.raises(DispatcherStoppedError):
        await agent.heartbeat()


async def test_dispatcher_can_be_restarted(idle: Cluster) -> None:
    agent = await idle.agent()
    for _ in range(2):
        await idle.start()
        await agent.register()
        assert READY == idle.node("n1").status.state
        await idle.stop()


async def test_duplicate_hostname_is_logged(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """A worker can claim any hostname and so receive tasks that are constrained to it."""
    for name in ("n1", "n2"):
        agent = await cluster.agent(name)
        assert "same hostname" not in caplog.text
        await agent.register(hostname="db")
    assert "two nodes have the same hostname" in caplog.text
