"""The checks that precede `swarmctl node add`."""

from pathlib import Path

import pytest

from swarmd import api
from swarmd.ctl.servers.admission import join_addresses, other_versions, why_refused
from swarmd.ctl.servers.setup import Server
from swarmd.errors import FailedPreconditionError
from swarmd.security.identity import WORKER, Identity
from swarmd.state.state_dir import StateDir


def manager(name="one", state="READY", version="", **status):
    description = {"hostname": name, "engine": {"engine_version": version}}
    return api.Node(
        id=f"id-{name}",
        role="MANAGER",
        description=description,
        status={"state": state},
        manager_status=status,
    )


@pytest.mark.parametrize(
    ("hostname", "state", "ids", "expected"),
    [
        ("new", "stopped", None, ""),
        ("ONE", "stopped", None, "set-hostname"),
        ("two", "stopped", None, "`swarmctl node retire id-two`"),
        ("one", "ready", ("id-one", "other"), "another cluster (other)"),
        ("new", "ready", ("id-new", "ours"), "was removed"),
        ("copy", "stopped", ("id-one", "ours"), "identity of one"),
        ("one", "stopped", ("id-one", "ours"), ""),
        ("renamed", "ready", ("id-one", "ours"), ""),
        ("renamed", "stopped", ("id-two", "ours"), ""),
    ],
)
def test_refusals(hostname, state, ids, expected):
    identity = ids and Identity(node_id=ids[0], cluster_id=ids[1], role=WORKER)
    server = Server(
        hostname, "0.6.0", state, starts_at_boot=True, state_dir=StateDir(Path()), identity=identity
    )
    reason = why_refused(server, "ours", [manager(), manager("two", "DOWN")])
    assert expected in reason if expected else not reason


def test_leader_is_tried_first():
    members = [manager(addr="10.0.0.1:1"), api.Node(), manager(addr="10.0.0.2:1", leader=True)]
    assert join_addresses(members) == ["10.0.0.2:1", "10.0.0.1:1"]


@pytest.mark.parametrize("address", ["127.0.0.1:4242", "[::1]:4242", "localhost:4242", ""])
def test_manager_needs_an_address_for_other_hosts(address):
    with pytest.raises(FailedPreconditionError, match="--listen-remote-api"):
        join_addresses([manager(addr=address)])


def test_version_of_docker_is_not_compared():
    members = [manager(version=version) for version in ("26.1.5", "0.5.0", "0.6.0")]
    members[0].description.engine.plugins.add(type="Engine", name="docker")
    assert other_versions("0.6.0", members) == ["0.5.0"]
