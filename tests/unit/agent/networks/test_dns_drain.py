"""A stopping task waits only for the clients that it may have."""

import os
from dataclasses import replace
from types import SimpleNamespace

import dns.message
import pytest

from swarmd import api
from swarmd.api.networks import DNS_TTL_SECONDS
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode
from swarmd.common.concurrency import Watched
from swarmd.state.dns_answers import DnsAnswers
from swarmd.state.dns_clients import DnsClients
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.unit.agent.networks.records import NODE, listing, replica
from workers.agent.networks.ingress import drain
from workers.agent.networks.view import compute
from workers.names.resolver import Resolver
from workers.names.snapshots import Snapshot


class SkippingClock(FakeClock):
    async def sleep(self, seconds):
        self.advance(seconds=seconds)


class Node:
    """A node whose task t1 stops, while t2 keeps serving."""

    def __init__(self, directory):
        self.state_dir = StateDir(directory)
        self.state_dir.make()
        self.state_dir.tasks.mkdir(exist_ok=True)
        self.answers = DnsAnswers(self.state_dir)
        self.answers.track("t1")
        self.clock = SkippingClock()
        self.records = listing(replica(2))
        self.connected_until = 0.0

    def answered(self, seconds_ago):
        (path,) = (self.state_dir.tasks / "t1").iterdir()
        os.utime(path, (0, self.clock.now() - seconds_ago))

    async def has_open_flows(self, addresses):
        assert ["10.0.1.11"] == list(addresses)
        return self.clock.now() < self.connected_until

    async def wait(self, task=None):
        """Return the seconds on the fake clock until the task may get its stop signal."""
        routing = SimpleNamespace(
            records=Watched(self.records),
            view=Watched(compute(self.records, NODE, ())),
            snapshot=Watched(FollowResponse()),
        )
        began = self.clock.now()
        await drain.wait_dns_expired(task or replica(1), routing, self.answers, self, self.clock)
        return round(self.clock.now() - began, 1)


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


async def test_task_that_nobody_has_resolved_does_not_wait(node):
    assert 0 == await node.wait()


@pytest.mark.parametrize(("seconds_ago", "seconds"), [(0, DNS_TTL_SECONDS), (4, 1), (60, 0)])
async def test_wait_ends_when_the_last_answer_has_expired(node, seconds_ago, seconds):
    node.answered(seconds_ago)
    node.answers.track("t1")  # as after a restart of the agent
    assert seconds == await node.wait()


@pytest.mark.parametrize(("remaining", "seconds"), [(0.5, 0.5), (60, DNS_TTL_SECONDS)])
async def test_request_through_the_virtual_ip_can_finish(node, remaining, seconds):
    node.connected_until = node.clock.now() + remaining
    assert seconds == await node.wait()


async def test_task_without_a_record_of_its_answers_waits(node):
    assert DNS_TTL_SECONDS == await node.wait(replica(3))


@pytest.mark.parametrize(("network", "seconds"), [("front", DNS_TTL_SECONDS), ("back", 0)])
async def test_other_node_on_the_network_may_have_answered(node, network, seconds):
    other = FoundNode(id="n2", addresses={network: "10.0.1.2"})
    node.records = replace(node.records, nodes={**node.records.nodes, "n2": other})
    assert seconds == await node.wait()


@pytest.mark.parametrize(
    ("labels", "seconds"), [({"swarmd.stop-delay": "2s"}, 2), ({"traefik.enable": "true"}, 20)]
)
async def test_delay_for_a_proxy_always_applies(node, labels, seconds):
    task = replica(1)
    task.service_annotations.labels.update(labels)
    assert seconds == await node.wait(task)


async def test_task_does_not_wait_if_no_other_can_take_over(node):
    node.answered(0)
    node.records = listing()
    assert 0 == await node.wait()


async def test_task_without_a_name_does_not_wait(node):
    assert 0 == await node.wait(api.Task(id="t3", service_id="web"))


@pytest.mark.parametrize(
    ("name", "kind", "has_address"),
    [("web", "A", False), ("tasks.web", "A", True), ("1.web", "A", True), ("web", "SRV", True)],
)
async def test_server_records_each_answer_with_the_address_of_a_task(node, name, kind, has_address):
    records = listing(replica(1))
    (service,) = records.services.values()
    service.networks[0].virtual_ip = "10.0.1.2"
    service.ports.add(target_port=80)
    discovery = FollowResponse(
        services=[service], nodes=records.nodes.values(), tasks=records.tasks.values()
    )
    resolver = Resolver(
        Snapshot(discovery, "n1"),
        DnsClients(node.state_dir),
        SimpleNamespace(detect_loop=lambda *_: False),
    )
    query = dns.message.make_query(name, kind).to_wire()
    response = await resolver.answer(query, "10.0.1.99", "10.0.1.1", is_tcp=False)
    assert dns.message.from_wire(response).answer
    assert has_address == bool(node.answers.last_sent_at("t1"))
