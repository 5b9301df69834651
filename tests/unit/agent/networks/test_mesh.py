"""From what managers tell to where each port leads, and to rules; without a kernel."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import (
    FollowResponse,
    FoundNetwork,
    FoundNode,
    FoundService,
    FoundTask,
)
from tests.fakes.clock import FakeClock
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress import plan, readiness, ruleset, tables
from workers.agent.networks.ingress.drain import wait_dns_expired
from workers.agent.networks.ingress.listeners import Listener
from workers.agent.networks.ingress.liveness import LivenessTracker
from workers.agent.networks.ingress.plan import Attachment, LocalState, Peer, Plan
from workers.agent.networks.ingress.readiness import ReadinessTracker

ADDRESSES = {"n1": "10.1.0.1", "n2": "10.1.0.2", "n3": "10.1.0.3"}


def told(*tasks: tuple[str, str], listen: str = "") -> Discovery:
    """A service that publishes 8080, with these tasks: id and node."""
    discovery = Discovery(Path("/nonexistent"), FakeClock(), Random(1))
    port = api.PortConfig(target_port=80, published_port=8080)
    web = FoundService(
        id="web",
        name="web",
        ports=[port],
        networks=[FoundService.Network(id="in")],
        listen=listen,
    )
    message = FollowResponse(
        complete=True,
        networks=[FoundNetwork(id="in", ingress=True)],
        nodes=[
            FoundNode(id=name, host=f"192.168.0.{number}", addresses={"in": address})
            for number, (name, address) in enumerate(ADDRESSES.items(), 1)
        ],
        services=[web],
        tasks=[
            FoundTask(id=task, service_id="web", node_id=node, addresses={"in": f"10.1.1.{number}"})
            for number, (task, node) in enumerate(tasks, 1)
        ],
    )
    discovery._take([message])
    return discovery


def test_own_tasks_come_first_and_other_nodes_by_how_many_they_have():
    (found,) = plan.list_published_ports(told(("a", "n1"), ("b", "n2")), LocalState("n1"))
    assert (("10.1.1.1", 80),) == found.local_tasks
    (found,) = plan.list_published_ports(
        told(("a", "n2"), ("b", "n3"), ("c", "n3")), LocalState("n1")
    )
    assert ((), (("10.1.0.2", 1), ("10.1.0.3", 2))) == (found.local_tasks, found.remote_nodes)


def test_a_closed_task_gets_nothing_and_a_port_without_tasks_is_none():
    closed = LocalState("n1", closed=frozenset({"a"}))
    (found,) = plan.list_published_ports(told(("a", "n1"), ("b", "n2")), closed)
    assert (("10.1.0.2", 1),) == found.remote_nodes
    assert () == plan.list_published_ports(told(("a", "n1")), closed)


def test_a_port_on_which_a_task_does_not_listen_yet_is_led_elsewhere():
    discovery, deaf = (
        told(("a", "n1"), ("b", "n2")),
        LocalState("n1", unready=frozenset({("a", 80)})),
    )
    (found,) = plan.list_published_ports(discovery, deaf)
    assert ((), (("10.1.0.2", 1),)) == (found.local_tasks, found.remote_nodes)
    (port,) = discovery.services["web"].ports
    discovery.services["web"].ports.append(api.PortConfig(target_port=81, published_port=81))
    assert [True, False] == [
        bool(one.local_tasks) for one in plan.list_published_ports(discovery, deaf)
    ]
    port.protocol = api.PortConfig.UDP
    assert all(one.local_tasks for one in plan.list_published_ports(discovery, deaf)), (
        "nobody can hear that"
    )


def test_a_port_that_is_never_heard_of_is_waited_for_half_a_minute(monkeypatch):
    monkeypatch.setattr(
        readiness, "list_listeners", lambda *_: [Listener("tcp", "0.0.0.0", 80, "1")]
    )
    clock = FakeClock()
    ears, ports = ReadinessTracker(clock), {"a": {80, 443}}
    assert {("a", 443)} == ears.unready_ports([("a", 7)], ports)
    assert set() == ears.unready_ports([("b", 0)], {"b": {80}}), (
        "without a process there is nothing to hear"
    )
    assert {("a", 443)} == ears.unready_ports([("a", 7)], ports)
    clock.advance(seconds=30)
    assert set() == ears.unready_ports([("a", 7)], ports)


def test_silent_nodes_are_left_out_unless_all_are():
    found = plan.list_published_ports(told(("a", "n2"), ("b", "n3")), LocalState("n1"))
    (kept,) = plan.exclude_unreachable(found, {"10.1.0.2"})
    assert (("10.1.0.3", 1),) == kept.remote_nodes
    assert found == plan.exclude_unreachable(found, {"10.1.0.2", "10.1.0.3"}), (
        "the fault is perhaps our own"
    )


@pytest.mark.parametrize(
    ("label", "expected"),
    [("", None), ("8080/tcp=127.0.0.1", ("127.0.0.1",)), ("8080/tcp=eth1", ("10.9.9.9",))],
)
def test_a_port_is_open_where_its_service_says(label: str, expected: tuple[str, ...] | None):
    here = LocalState("n1", addresses={"eth1": ["10.9.9.9"]})
    (found,) = plan.list_published_ports(told(("a", "n1"), listen=label), here)
    assert expected == found.listen


def test_a_node_that_others_reach_at_an_address_of_a_router_sends_from_its_own():
    me = Peer("203.0.113.5", "10.1.0.1")
    own = {"lo": ["127.0.0.1"], "eth0": ["10.0.0.7"], "sw4096": ["10.1.0.1"]}
    assert Attachment("sw4096", Peer("10.0.0.7", "10.1.0.1")) == plan.find_attachment(me, own)
    assert plan.find_attachment(me, {"eth0": ["10.0.0.7"]}) is None, "its device is not there yet"


async def test_a_task_with_a_name_stops_once_no_answer_leads_to_it_any_more():
    """Unless nobody could take over."""
    leaving = api.Task(id="a", service_id="web")
    leaving.networks.add(addresses=["10.2.0.5/24"]).network.driver_state.name = networks.NODES
    clock = FakeClock()
    await wait_dns_expired(leaving, told(), clock)
    await wait_dns_expired(api.Task(id="a", service_id="web"), told(("b", "n2")), clock)
    waiting = asyncio.create_task(wait_dns_expired(leaving, told(("b", "n2")), clock))
    await clock.wait_sleepers()
    clock.advance(seconds=networks.DNS_TTL_SECONDS)
    await waiting


def table_of(*tasks: tuple[str, str]) -> tables.Table:
    found = plan.list_published_ports(told(*tasks), LocalState("n1"))
    me, *others = (Peer("192.168.0.1", address) for address in ADDRESSES.values())
    return ruleset.build_table(Plan(Attachment("sw1", me), tuple(others), found))


def test_a_change_says_only_what_changed():
    before, after = table_of(("a", "n2")), table_of(("a", "n2"), ("b", "n3"))
    assert "" == tables.render_diff(before, before)
    flush, rule = tables.render_diff(before, after).splitlines()
    assert "flush chain ip swarmd tcp-8080" == flush
    assert rule.startswith("add rule ip swarmd tcp-8080 ct mark set numgen inc mod 2")
    gone = tables.render_diff(after, table_of()).splitlines()
    assert gone[-1] == "delete chain ip swarmd tcp-8080"
    assert any(line.startswith("delete element ip swarmd ports") for line in gone[:-2])


def test_a_node_is_silent_after_three_questions_without_an_answer():
    pulse = LivenessTracker()
    pulse.record_round(replied=[], probed=["a", "b"])
    for _ in range(3):
        assert not pulse.unreachable
        pulse.record_round(replied=["b"], probed=["a", "b"])
    assert {"a"} == pulse.unreachable
    pulse.record_round(replied=["a"], probed=["a"])
    assert not pulse.unreachable
