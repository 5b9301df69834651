"""Backend selection and rule generation for the routing mesh, without a kernel."""

from dataclasses import replace
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.discovery_pb2 import (
    FollowResponse,
    FoundNetwork,
    FoundNode,
    FoundService,
    FoundTask,
)
from tests.fakes.clock import FakeClock
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress import plan, ruleset
from workers.agent.networks.ingress.drain import stop_delay
from workers.agent.networks.ingress.liveness import LivenessTracker
from workers.agent.networks.ingress.plan import Attachment, Peer, Plan
from workers.agent.networks.ingress.readiness import ReadinessTracker
from workers.agent.networks.view import RoutingView, compute
from workers.common.nftables import tables

ADDRESSES = {"n1": "10.1.0.1", "n2": "10.1.0.2", "n3": "10.1.0.3"}


def make_view(*tasks: tuple[str, str], listen: str = "", withdrawn=()) -> RoutingView:
    """Return n1's view of a service on port 8080 with these (task ID, node ID) pairs."""
    discovery = Discovery(FakeClock(), Random(1))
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
    discovery.apply([message])
    return compute(discovery.records.value, api.Node(id="n1"), (), withdrawn)


def test_nodes_are_weighted_by_task_count():
    (published,) = plan.list_published_ports(make_view(("a", "n1"), ("b", "n2")), {})
    assert (("10.1.1.1", 80),) == published.local_tasks
    (published,) = plan.list_published_ports(make_view(("a", "n2"), ("b", "n3"), ("c", "n3")), {})
    assert ((), (("10.1.0.2", 1), ("10.1.0.3", 2))) == (
        published.local_tasks,
        published.remote_nodes,
    )


def test_draining_tasks_and_ports_without_backends_are_excluded():
    (published,) = plan.list_published_ports(
        make_view(("a", "n1"), ("b", "n2"), withdrawn={"a"}), {}
    )
    assert (("10.1.0.2", 1),) == published.remote_nodes
    assert () == plan.list_published_ports(make_view(("a", "n1"), withdrawn={"a"}), {})


def test_unready_port_is_forwarded_to_other_nodes():
    view = replace(make_view(("a", "n1"), ("b", "n2")), unready=frozenset({("a", 80)}))
    (published,) = plan.list_published_ports(view, {})
    assert ((), (("10.1.0.2", 1),)) == (published.local_tasks, published.remote_nodes)
    (port,) = view.services["web"].ports
    view.services["web"].ports.append(api.PortConfig(target_port=81, published_port=81))
    assert [True, False] == [
        bool(entry.local_tasks) for entry in plan.list_published_ports(view, {})
    ]
    port.protocol = api.PortConfig.UDP
    assert all(entry.local_tasks for entry in plan.list_published_ports(view, {})), (
        "readiness does not apply to UDP"
    )


def test_readiness_check_times_out_after_30_seconds(monkeypatch):
    monkeypatch.setattr(NetworkHost, "listening_ports", lambda *_: {80})
    clock = FakeClock()
    tracker, ports = ReadinessTracker(NetworkHost(), clock), {"a": {80, 443}}
    assert {("a", 443)} == tracker.unready_ports([("a", 7)], ports)
    assert set() == tracker.unready_ports([("b", 0)], {"b": {80}}), (
        "a task without a PID is skipped"
    )
    assert {("a", 443)} == tracker.unready_ports([("a", 7)], ports)
    clock.advance(seconds=30)
    assert set() == tracker.unready_ports([("a", 7)], ports)


def test_unreachable_nodes_are_excluded_unless_all_are_unreachable():
    published = plan.list_published_ports(make_view(("a", "n2"), ("b", "n3")), {})
    (filtered,) = plan.exclude_unreachable(published, {"10.1.0.2"})
    assert (("10.1.0.3", 1),) == filtered.remote_nodes
    assert published == plan.exclude_unreachable(published, {"10.1.0.2", "10.1.0.3"}), (
        "the fault may be on this node"
    )


@pytest.mark.parametrize(
    ("label", "expected"),
    [("", None), ("8080/tcp=127.0.0.1", ("127.0.0.1",)), ("8080/tcp=eth1", ("10.9.9.9",))],
)
def test_port_is_bound_to_configured_address(label: str, expected: tuple[str, ...] | None):
    local = {"eth1": ["10.9.9.9"]}
    (published,) = plan.list_published_ports(make_view(("a", "n1"), listen=label), local)
    assert expected == published.listen


def test_node_behind_nat_uses_local_source_address():
    node = Peer("203.0.113.5", "10.1.0.1")
    addresses = {"lo": ["127.0.0.1"], "eth0": ["10.0.0.7"], "sw4096": ["10.1.0.1"]}
    assert Attachment("sw4096", Peer("10.0.0.7", "10.1.0.1")) == plan.find_attachment(
        node, addresses
    )
    assert plan.find_attachment(node, {"eth0": ["10.0.0.7"]}) is None, (
        "the bridge does not exist yet"
    )


@pytest.mark.parametrize(
    ("labels", "seconds"),
    [
        ({}, 2),
        ({"traefik.enable": "true"}, 20),
        ({"traefik.http.routers.web.rule": "Host(`web`)"}, 20),
        ({"traefik.enable": "false"}, 2),
        ({"traefik.enable": "true", "traefik.swarm.LBSwarm": "true"}, 2),
        ({"traefik.enable": "true", "swarmd.stop-delay": "0s"}, 0),
        ({"swarmd.stop-delay": "45s"}, 45),
    ],
)
def test_stop_delay_covers_the_refresh_interval_of_traefik(labels, seconds):
    assert seconds == stop_delay(api.Task(service_annotations=api.Annotations(labels=labels)))


def make_table(*tasks: tuple[str, str]) -> tables.Table:
    published = plan.list_published_ports(make_view(*tasks), {})
    node, *peers = (Peer("192.168.0.1", address) for address in ADDRESSES.values())
    return ruleset.build_table(Plan(Attachment("sw1", node), tuple(peers), published))


def test_table_update_contains_only_differences():
    before, after = make_table(("a", "n2")), make_table(("a", "n2"), ("b", "n3"))
    assert "" == tables.render_diff(before, before)
    flush, rule = tables.render_diff(before, after).splitlines()
    assert "flush chain ip swarmd sw-tcp-8080" == flush
    assert rule.startswith("add rule ip swarmd sw-tcp-8080 ct mark set numgen inc mod 2")
    removal = tables.render_diff(after, make_table()).splitlines()
    assert removal[-1] == "delete chain ip swarmd sw-tcp-8080"
    assert any(line.startswith("delete element ip swarmd sw-ports") for line in removal[:-2])


def test_node_is_unreachable_after_three_missed_probes():
    tracker = LivenessTracker()
    tracker.record_round(replied=[], probed=["a", "b"])
    for _ in range(3):
        assert not tracker.unreachable
        tracker.record_round(replied=["b"], probed=["a", "b"])
    assert {"a"} == tracker.unreachable
    tracker.record_round(replied=["a"], probed=["a"])
    assert not tracker.unreachable


def test_unhealthy_task_accepts_only_forwarded_connections():
    view = make_view(("a", "n1"), ("b", "n2"))
    view.tasks["a"].unhealthy = view.tasks["a"].starting = True
    view.services["web"].prefer_local = True
    ports = plan.list_published_ports(view, {})
    table = ruleset.build_table(Plan(Attachment("sw0", Peer("", "10.1.0.1")), ports=ports))
    forward, accept = table.chains["sw-tcp-8080"].rules
    assert forward.startswith(f"ip daddr != {ruleset.FORWARD_ADDRESS} ct mark set")
    assert "10.1.1.1 . 80" in accept
