"""The agent against a dispatcher over real gRPC, without the rest of a manager."""

import asyncio
import json
import random
import socket
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.errors import CannotBootError, CorruptStateError, NotFoundError, UnavailableError
from swarmd.ipc.messages import Ready, Status
from swarmd.rules.settings import kinds
from swarmd.security.identity import WORKER
from swarmd.security.root_ca import RootCA
from swarmd.system.etcd_program import find_etcd
from tests.fakes.agent_node import MANAGER_NODE, ROOT, Node
from tests.fakes.dispatcher import FakeDispatcher, serving
from tests.fakes.executor import TaskBehaviour
from tests.support.host.ports import free_port
from tests.support.objects import builders
from tests.support.servers.etcd import skip_reason
from tests.unit.security.builders import make_certificates
from workers.agent.__main__ import main, run_agent
from workers.agent.executors.choose import Engines
from workers.agent.session import session

S = api.TaskState


@pytest.fixture
def short_dir():
    """Provide a directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="swd") as name:
        yield Path(name)


@pytest.fixture
async def dispatcher() -> FakeDispatcher:
    return FakeDispatcher()


@pytest.fixture
async def port(dispatcher, short_dir):
    async with serving(dispatcher, MANAGER_NODE, short_dir / "rpc") as port:
        yield port


@pytest.fixture
def node(port, short_dir) -> Node:
    return Node(short_dir / "node", (f"127.0.0.1:{port}",))


def assigned_task(**fields) -> api.Task:
    return builders.task(state=S.ASSIGNED, node_id="node", **fields)


def with_desired(task: api.Task, desired: int) -> api.Task:
    updated = api.Task()
    updated.CopyFrom(task)
    updated.desired_state = desired
    return updated


async def test_agent_registers_and_reports_ready(dispatcher, node) -> None:
    async with node.agent():
        await dispatcher.wait(lambda: dispatcher.heartbeats > 2)
        assert Ready() in node.messages
        description = dispatcher.requests[0].description
        assert "host-1" == description.hostname
        assert "linux" == description.platform.os
        assert description.resources.nano_cpus >= 1_000_000_000
        quorum = [] if skip_reason() else [("Quorum", f"etcd-{find_etcd().version}")]
        assert [("Engine", "supervisor"), *quorum] == [
            (plugin.type, plugin.name)
            for plugin in description.engine.plugins
            if plugin.type != kinds.PLUGIN
        ]
        assert 1 == len(dispatcher.requests)


async def test_assigned_task_runs_and_shuts_down(dispatcher, node) -> None:
    task = assigned_task()
    async with node.agent():
        await dispatcher.wait(lambda: dispatcher.heartbeats > 0)
        dispatcher.assign(task)
        await dispatcher.wait_state(task, S.RUNNING)
        dispatcher.assign(with_desired(task, S.SHUTDOWN))
        await dispatcher.wait_state(task, S.SHUTDOWN)
        dispatcher.unassign(task)
        await wait_gone(node, task)


async def wait_until(condition: Callable[[], bool]) -> None:
    """Poll a condition that the dispatcher cannot observe."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110  no event to wait for
            await asyncio.sleep(0.01)


async def wait_heartbeats(dispatcher: FakeDispatcher) -> None:
    """Wait for two more heartbeats, which proves that a session exists."""
    before = dispatcher.heartbeats
    await dispatcher.wait(lambda: dispatcher.heartbeats > before + 1)


async def wait_gone(node: Node, task: api.Task) -> None:
    await wait_until(lambda: task.id not in node.engine.processes)


async def test_task_for_missing_engine_is_rejected(dispatcher, node) -> None:
    spec = builders.container(image="nginx:1.27")
    dispatcher.assign(task := assigned_task(spec=api.TaskSpec(container=spec)))
    async with node.agent():
        status = await dispatcher.wait_state(task, S.REJECTED)
    expected = (
        "this node has no Docker engine: image nginx:1.27 cannot run here; engines: supervisor"
    )
    assert expected == status.err


async def test_thousand_tasks_start(dispatcher, node) -> None:
    tasks = [assigned_task() for _ in range(1000)]
    async with node.agent():
        await dispatcher.wait(lambda: dispatcher.heartbeats > 0)
        dispatcher.assign(*tasks)
        await dispatcher.wait(lambda: all(dispatcher.state(task) == S.RUNNING for task in tasks))
    assert node.engine.count("start") == len(tasks)


async def test_restarted_agent_adopts_tasks(dispatcher, node) -> None:
    tasks = [assigned_task() for _ in range(20)]
    dispatcher.assign(*tasks)
    async with node.agent():
        await dispatcher.wait(lambda: all(dispatcher.state(task) == S.RUNNING for task in tasks))
    assert 20 == node.engine.count("close")
    node.engine.processes[tasks[0].id].end(7)
    dispatcher.statuses.clear()
    async with node.agent():
        status = await dispatcher.wait_state(tasks[0], S.FAILED)
        await dispatcher.wait(
            lambda: all(dispatcher.state(task) == S.RUNNING for task in tasks[1:])
        )
    assert 7 == status.container.exit_code
    assert {1} == set(node.engine.starts.values())


async def test_restarted_agent_adopts_tasks_without_manager(dispatcher, node) -> None:
    dispatcher.assign(task := assigned_task())
    async with node.agent():
        await dispatcher.wait_state(task, S.RUNNING)
    node.addresses = (f"127.0.0.1:{free_port()}",)
    node.state_dir.remotes.unlink(missing_ok=True)
    node.engine.processes[task.id].end(3)
    async with node.agent():
        await wait_until(lambda: node.engine.calls["wait", task.id] > 1)
    assert 1 == node.engine.starts[task.id]


async def test_restarted_agent_removes_unassigned_tasks(dispatcher, node) -> None:
    dispatcher.assign(kept := assigned_task(), removed := assigned_task())
    async with node.agent():
        await dispatcher.wait_state(removed, S.RUNNING)
        await dispatcher.wait_state(kept, S.RUNNING)
    del dispatcher.tasks[removed.id]
    async with node.agent():
        await wait_gone(node, removed)
    assert {kept.id} == set(node.engine.processes)


async def test_interrupted_removal_is_resumed(dispatcher, node) -> None:
    node.engine.behaviour = TaskBehaviour(remove_fails=OSError("busy"))
    dispatcher.assign(task := assigned_task())
    async with node.agent():
        await dispatcher.wait_state(task, S.RUNNING)
        dispatcher.unassign(task)
        await wait_until(lambda: node.engine.calls["remove", task.id] > 0)
    node.engine.behaviour = TaskBehaviour()
    async with node.agent():
        await wait_gone(node, task)


async def test_assignment_gap_triggers_resync(dispatcher, node) -> None:
    async with node.agent():
        dispatcher.assign(first := assigned_task())
        await dispatcher.wait_state(first, S.RUNNING)
        dispatcher.assign_silently(lost := assigned_task())
        dispatcher.assign(later := assigned_task())
        await dispatcher.wait_state(lost, S.RUNNING)
        await dispatcher.wait_state(later, S.RUNNING)
        assert 1 == len(dispatcher.requests), "the session must be kept"


async def test_agent_reconnects_after_manager_restart(dispatcher, node, short_dir) -> None:
    port = free_port()
    node.addresses = (f"127.0.0.1:{port}",)
    task = assigned_task()
    task.spec.restart.condition = api.RestartPolicy.RestartCondition.NONE  # no local restart
    dispatcher.assign(task)
    async with node.agent():
        async with serving(dispatcher, MANAGER_NODE, short_dir / "a", port):
            await dispatcher.wait_state(task, S.RUNNING)
        registrations = len(dispatcher.requests)
        node.engine.processes[task.id].end(1)
        await asyncio.sleep(0.8)  # typical manager restart time
        async with serving(dispatcher, MANAGER_NODE, short_dir / "b", port):
            await dispatcher.wait(lambda: len(dispatcher.requests) > registrations)
            await dispatcher.wait_state(task, S.FAILED)


async def test_session_id_is_reused_on_reconnect(dispatcher, node, short_dir) -> None:
    port = free_port()
    node.addresses = (f"127.0.0.1:{port}",)
    async with node.agent():
        for name in ("a", "b"):
            async with serving(dispatcher, MANAGER_NODE, short_dir / name, port):
                await wait_heartbeats(dispatcher)
    assert ["", "session-1"] == [request.session_id for request in dispatcher.requests]


async def test_invalid_session_is_replaced(dispatcher, node) -> None:
    dispatcher.assign(task := assigned_task())
    async with node.agent():
        await dispatcher.wait_state(task, S.RUNNING)
        dispatcher.statuses.clear()
        dispatcher.session_id = "other-leader-session"
        await dispatcher.wait_state(task, S.RUNNING)
    assert "session-2" == dispatcher.session_id


async def test_managers_are_remembered_across_restarts(dispatcher, node, port) -> None:
    address = f"127.0.0.1:{port}"
    peer = api.Peer(node_id="manager", addr=address)
    dispatcher.managers = [api.WeightedPeer(peer=peer, weight=10)]
    async with node.agent():
        await wait_until(node.state_dir.remotes.exists)
    expected = [{"node_id": "manager", "addr": address}]
    assert expected == json.loads(node.state_dir.remotes.read_text())
    node.addresses = ()
    async with node.agent():
        await wait_heartbeats(dispatcher)


async def test_agent_fails_over_to_another_manager(dispatcher, node, port) -> None:
    node.addresses = (f"127.0.0.1:{free_port()}", f"127.0.0.1:{port}")
    async with node.agent():
        await dispatcher.wait(lambda: dispatcher.heartbeats > 0)


async def test_engines_receive_node_updates(dispatcher, node) -> None:
    async with node.agent():
        await dispatcher.wait(lambda: dispatcher.heartbeats > 0)
        spec = api.NodeSpec(annotations=api.Annotations(labels={"zone": "a"}))
        dispatcher.send_session_message(node=api.Node(id="node", spec=spec))
        await wait_until(lambda: "a" == node.engine.node.spec.annotations.labels.get("zone"))


async def test_changed_description_registers_again_with_same_session(dispatcher, node) -> None:
    node.engine.describe_fails = UnavailableError("the engine starts")
    async with node.agent():
        await dispatcher.wait(lambda: dispatcher.heartbeats > 0)
        node.engine.describe_fails = None
        await dispatcher.wait(lambda: len(dispatcher.requests) > 1)
    first, second = dispatcher.requests
    assert [0, 1] == [
        sum(plugin.type == "Engine" for plugin in request.description.engine.plugins)
        for request in (first, second)
    ]
    assert "session-1" == second.session_id


async def test_removed_node_logs_error_and_retries(dispatcher, node, caplog) -> None:
    dispatcher.session_error = NotFoundError("node", "node")
    async with node.agent():
        await dispatcher.wait(lambda: len(dispatcher.requests) > 2)
        assert Ready() not in node.messages
        dispatcher.session_error = None
        await dispatcher.wait(lambda: dispatcher.heartbeats > 0)
    assert "if it was removed, run `swarmd leave`" in caplog.text


async def test_foreign_certificate_is_logged(dispatcher, node, caplog) -> None:
    foreign = RootCA.create(time.time())
    make_certificates(foreign, time.time(), node_id="node", role=WORKER).save(node.state_dir)
    async with node.agent():
        await wait_until(lambda: "do not trust each other's certificates" in caplog.text)


async def test_expired_certificate_is_logged(dispatcher, node, caplog) -> None:
    long_ago = time.time() - 100 * 24 * 3600
    make_certificates(ROOT, long_ago, node_id="node", role=WORKER).save(node.state_dir)
    async with node.agent():
        await wait_until(lambda: "does not accept this node's certificate" in caplog.text)
    reasons = [getattr(record, "swarmd_fields", {}).get("reason") for record in caplog.records]
    assert any("expired on" in str(reason) for reason in reasons)


async def test_unresponsive_manager_is_skipped(dispatcher, node, port, monkeypatch) -> None:
    monkeypatch.setattr(session, "RPC_SECONDS", 0.3)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hanging = f"127.0.0.1:{silent.getsockname()[1]}"
        node.addresses = (hanging, f"127.0.0.1:{port}")
        async with node.agent():
            await wait_heartbeats(dispatcher)


async def test_hung_dispatcher_triggers_new_session(dispatcher, node, monkeypatch) -> None:
    monkeypatch.setattr(session, "RPC_SECONDS", 0.3)
    async with node.agent():
        await wait_heartbeats(dispatcher)
        dispatcher.hangs = True
        await dispatcher.wait(lambda: len(dispatcher.requests) > 1)
        dispatcher.hangs = False
        await wait_heartbeats(dispatcher)


async def test_task_runs_only_if_its_secret_is_assigned(dispatcher, node) -> None:
    secret = builders.secret()
    reference = api.SecretReference(secret_id=secret.id, secret_name="s")
    spec = api.TaskSpec(container=builders.container(secrets=[reference]))
    dispatcher.assign(secret, task := assigned_task(spec=spec))
    missing = api.SecretReference(secret_id="nowhere", secret_name="t")
    spec = api.TaskSpec(container=builders.container(secrets=[missing]))
    dispatcher.assign(task_without_secret := assigned_task(spec=spec))
    async with node.agent():
        await dispatcher.wait_state(task, S.RUNNING)
        assert "nowhere" in (await dispatcher.wait_state(task_without_secret, S.REJECTED)).err


async def test_task_counts_are_reported_to_parent(dispatcher, node) -> None:
    dispatcher.assign(task := assigned_task())
    async with node.agent():
        await dispatcher.wait_state(task, S.RUNNING)
        await wait_until(lambda: "1" == status_facts(node).get("tasks"))
    assert {"tasks": "1", "engines": "supervisor"}.items() <= status_facts(node).items()


def status_facts(node: Node) -> dict[str, str]:
    reports = [message.facts for message in node.messages if isinstance(message, Status)]
    return reports[-1] if reports else {}


async def test_shutdown_leaves_tasks_running(dispatcher, node) -> None:
    tasks = [assigned_task() for _ in range(200)]
    dispatcher.assign(*tasks)
    async with node.agent():
        await dispatcher.wait(lambda: all(dispatcher.state(task) == S.RUNNING for task in tasks))
    assert 0 == node.engine.count("shutdown")


async def test_missing_certificate_fails_startup(node) -> None:
    node.state_dir.node_certificate.unlink()
    with pytest.raises(CorruptStateError, match=r"swarm-node\.crt"):
        await run_agent(node.link, Engines([node.engine]), SystemClock(), random.Random(0))


@pytest.mark.parametrize("address", ["podman://x", "nonsense"])
async def test_unknown_engine_fails_startup(short_dir, address) -> None:
    node = Node(short_dir / "node", (), engine_addr=(address,))
    with pytest.raises(CannotBootError, match=address):
        await main(node.link)


async def test_invalid_generic_resources_fail_startup(short_dir) -> None:
    node = Node(short_dir / "node", (), generic_node_resources="gpu")
    with pytest.raises(CannotBootError, match="gpu"):
        await run_agent(node.link, Engines([node.engine]), SystemClock(), random.Random(0))
