"""The search for a node's SSH login."""

import pytest

from swarmd import api
from swarmd.api import nodes
from swarmd.ctl.remote.hosts import Host
from swarmd.ctl.servers.logins import Logins, NodeHost

ADDRESSES = ["anna@context", "root@label", "anna@hostname", "anna@192.0.2.1"]


@pytest.mark.parametrize("first", range(len(ADDRESSES)), ids=ADDRESSES)
async def test_first_address_that_reports_the_nodes_id_is_used(monkeypatch, first):
    async def probe(shell):
        node_id = "a" if shell.label in ADDRESSES[first:] else "another"
        return NodeHost(shell, node_id, "boot", "0.7.0", "0.7.0", is_unit_disabled=False)

    monkeypatch.setattr(NodeHost, "probe", probe)
    node = api.Node(id="a", description={"hostname": "hostname"}, status={"addr": "192.0.2.1"})
    node.spec.annotations.labels[nodes.SSH_ADDRESS] = "ssh://root@label"
    server = await Logins([Host("context", "anna")]).find(node)
    assert server.shell.label == ADDRESSES[first]
