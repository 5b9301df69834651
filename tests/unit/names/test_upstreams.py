"""The servers to which a container's external queries are forwarded."""

import pytest

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode, FoundTask
from swarmd.state.dns_clients import DnsClient
from workers.names.snapshots import Snapshot
from workers.names.upstreams import choose_servers

NODE, CLIENT, PEER, OUTSIDER = "10.1.0.2", "10.1.0.3", "10.1.0.4", "10.2.0.4"
SNAPSHOT = Snapshot(
    FollowResponse(
        nodes=[FoundNode(id="node", addresses={"front": NODE})],
        tasks=[FoundTask(addresses={"front": PEER, "back": OUTSIDER})],
    ),
    "node",
)


@pytest.mark.parametrize(
    ("listed", "expected", "expected_if_internal"),
    [
        ([], None, ()),
        (["127.0.0.11", NODE], None, ()),
        (["192.0.2.1", "fd00::1", PEER], ("192.0.2.1", "fd00::1", PEER), (PEER,)),
        (["127.0.0.53", "::1", "::", "::ffff:127.0.0.1"], (CLIENT,) * 4, (CLIENT,) * 4),
        ([OUTSIDER, f"::ffff:{OUTSIDER}"], (), ()),
        (["dns.example.test", ""], (), ()),
    ],
)
def test_only_reachable_servers_are_used(listed, expected, expected_if_internal):
    clients = (DnsClient("", ["front"], is_internal, listed) for is_internal in (False, True))
    chosen = [choose_servers(client, CLIENT, SNAPSHOT) for client in clients]
    assert [expected, expected_if_internal] == chosen
