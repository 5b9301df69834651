"""How a node starts, configures and stops its subprocesses."""

import asyncio
import json

import pytest

from swarmd.errors import CannotBootError
from swarmd.ipc.messages import (
    CertificateRenewed,
    Configure,
    LogLevel,
    Managers,
    NodeChanged,
    Ready,
)
from swarmd.node.errors import NodeBrokenError, NodeKilledError
from swarmd.supervision.supervisor import WorkerFatalError
from tests.fakes.child import until
from tests.unit.node.conftest import NodeHarness

MANAGER = NodeChanged("node-1", "cluster-1", "manager", "127.0.0.1:4242")


def kinds(child):
    return [type(message) for message in child.sent]


def report(harness):
    return json.loads(harness.node._state_dir.node_report.read_bytes())


async def test_first_agent_waits_for_the_certificate(harness):
    await harness.node.start()
    agent, manager = await harness.child("agent"), await harness.child("manager")
    assert ([], [Configure, LogLevel]) == (kinds(agent), kinds(manager))
    manager.emit(MANAGER)
    await until(lambda: agent.sent)
    assert [Configure, LogLevel, Managers] == kinds(agent)
    assert Managers(("127.0.0.1:4242",)) == agent.sent[-1]


async def test_joining_node_starts_only_the_agent(joining):
    await joining.node.start()
    agent = await joining.child("agent")
    agent.emit(NodeChanged("node-2", "cluster-1", "worker"))
    agent.emit(Ready())
    await joining.node.ready.wait()
    assert [] == joining.spawns["manager"].children


async def test_promotion_starts_the_manager_without_restarting_the_agent(joining):
    await joining.node.start()
    agent = await joining.child("agent")
    agent.emit(NodeChanged("node-2", "cluster-1", "worker"))
    agent.emit(Ready())
    await joining.node.ready.wait()
    agent.emit(NodeChanged("node-2", "cluster-1", "manager"))
    await joining.child("manager")
    assert [] == agent.signals


async def test_demotion_stops_only_the_manager(harness):
    await harness.make_ready()
    agent, manager = await harness.child("agent"), await harness.child("manager")
    agent.emit(NodeChanged("node-1", "cluster-1", "worker"))
    await until(lambda: "manager" not in harness.node._worker_group._members)
    assert (["TERM"], []) == (manager.signals, agent.signals)


async def test_promotion_waits_for_the_previous_manager_to_exit(harness):
    await harness.make_ready()
    agent, manager = await harness.child("agent"), await harness.child("manager")
    manager._ignores_stop = True
    agent.emit(NodeChanged("node-1", "cluster-1", "worker"))
    await until(lambda: manager.signals)
    agent.emit(NodeChanged("node-1", "cluster-1", "manager"))
    await asyncio.sleep(0)
    assert 1 == len(harness.spawns["manager"].children)
    manager.exit(0)
    assert [] == (await harness.child("manager", 2)).signals


async def test_agent_stops_before_the_manager(harness):
    await harness.make_ready()
    agent, manager = await harness.child("agent"), await harness.child("manager")
    agent._ignores_stop = True
    harness.node.ask_to_stop()
    await until(lambda: agent.signals)
    assert [] == manager.signals
    agent.exit(0)
    await harness.node.err()
    assert ["TERM"] == manager.signals


async def test_fatal_subprocess_error_stops_the_node(harness):
    await harness.node.start()
    (await harness.child("agent")).exit(1)
    error = await harness.node.err()
    assert isinstance(error, WorkerFatalError)
    assert ["TERM"] == (await harness.child("manager")).signals
    assert not harness.node.stopped.is_set()


async def test_kill_skips_the_grace_period(harness):
    await harness.make_ready()
    agent = await harness.child("agent")
    agent._ignores_stop = True
    harness.node.kill()
    assert isinstance(await harness.node.err(), NodeKilledError)
    assert "KILL" in agent.signals


async def test_internal_error_kills_the_subprocesses(harness):
    await harness.make_ready()
    harness.node._worker_group.apply = lambda messages: messages["missing"]
    harness.node.set_log_level("debug")
    assert isinstance(await harness.node.err(), NodeBrokenError)
    assert ["KILL"] == (await harness.child("agent")).signals


async def test_certificate_renewal_is_forwarded(harness):
    await harness.make_ready()
    agent, manager = await harness.child("agent"), await harness.child("manager")
    agent.emit(CertificateRenewed())
    assert CertificateRenewed() == manager.sent[-1]
    assert CertificateRenewed not in kinds(agent)


async def test_log_level_reaches_current_and_restarted_subprocesses(harness):
    await harness.make_ready()
    harness.node.set_log_level("debug")
    agent, manager = await harness.child("agent"), await harness.child("manager")
    await until(lambda: LogLevel("debug") in agent.sent)
    assert LogLevel("debug") == manager.sent[-1]
    agent.exit(1)
    assert LogLevel("debug") in (await harness.child("agent", 2)).sent


async def test_unusable_state_directory_is_reported(tmp_path):
    (tmp_path / "file").write_text("")
    harness = NodeHarness(tmp_path / "file" / "state")
    await harness.node.start()
    error = await harness.node.err()
    assert isinstance(error, CannotBootError)
    assert str(tmp_path / "file") in str(error)


async def test_report_lists_identity_and_processes(harness):
    await harness.make_ready()
    await harness.node.stop()
    facts = report(harness)
    assert ("stopped", False, "") == (facts["phase"], facts["ready"], facts["reason"])
    assert ("node-1", "cluster-1", "manager") == tuple(
        facts[name] for name in ("node_id", "cluster_id", "role")
    )
    assert {"manager": "STOPPED", "agent": "STOPPED"} == {
        process["name"]: process["state"] for process in facts["processes"]
    }


async def test_report_includes_the_fatal_error(harness):
    await harness.node.start()
    (await harness.child("manager")).exit(78)
    await harness.node.err()
    assert "manager cannot boot: exit status 78" == report(harness)["reason"]


@pytest.mark.parametrize("role", ["manager", "worker"])
async def test_role_is_read_from_the_existing_certificate(harness, role):
    from tests.unit.node.certificates import certificate  # noqa: PLC0415

    path = harness.node._state_dir.node_certificate
    path.parent.mkdir(parents=True)
    path.write_bytes(certificate(f"swarm-{role}"))
    await harness.node.start()
    agent = await harness.child("agent")
    assert [Configure, LogLevel] == kinds(agent)
    assert (role == "manager") == bool(harness.spawns["manager"].children)


async def test_oversized_option_is_rejected_by_name(tmp_path):
    harness = NodeHarness(tmp_path, join_token="x" * 5_000_000)
    await harness.node.start()
    error = await harness.node.err()
    assert isinstance(error, CannotBootError)
    assert "--join-token" in str(error)
    assert "xxx" not in str(error)


async def test_node_stops_if_its_state_directory_is_moved(harness, tmp_path):
    await harness.make_ready()
    tmp_path.rename(tmp_path.with_name("moved"))
    while not harness.node.closed.is_set():
        harness.clock.advance(seconds=1)
        await asyncio.sleep(0.01)
    assert isinstance(await harness.node.err(), CannotBootError)
    assert f"{tmp_path} was removed, moved or hidden" in str(await harness.node.err())
