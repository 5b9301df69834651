"""The DNS server finds its node's addresses even if it starts before the report names the node."""

import json

import pytest

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode
from swarmd.state import cache_files
from swarmd.state.state_dir import StateDir
from workers.names.setup import load_snapshot


@pytest.mark.parametrize(
    ("reported", "attached"), [("", "own"), (None, "own"), ("own", None), ("own", "former")]
)
def test_snapshot_has_the_addresses_of_this_node(tmp_path, reported, attached):
    state_dir = StateDir(tmp_path)
    state_dir.make()
    discovery = FollowResponse(nodes=[FoundNode(id="own", addresses={"app": "10.0.1.3"})])
    state_dir.discovery.write_bytes(cache_files.encode(discovery))
    if reported is not None:
        state_dir.node_report.write_text(json.dumps({"node_id": reported}))
    if attached is not None:
        state_dir.attachments.write_bytes(cache_files.encode(api.Node(id=attached)))
    assert {"10.0.1.3": "app"} == load_snapshot(state_dir).network_by_address
