"""Create a resolver from the files in the state directory."""

import json
import random
from pathlib import Path

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, LocalRouting
from swarmd.common.clock import Clock
from swarmd.state import cache_files, mirror
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dynamic_ports import DynamicPorts
from swarmd.state.state_dir import StateDir
from workers.names.forwarder import Forwarder
from workers.names.resolver import Resolver
from workers.names.snapshots import Snapshot
from workers.names.state_files import read_discovery


def create_resolver(snapshot: Snapshot, clients: DnsClients, clock: Clock) -> Resolver:
    """Return a resolver that forwards external names to the host's servers."""
    forwarder = Forwarder(
        clock, random.SystemRandom(), lambda: resolver.snapshot.network_by_address
    )
    resolver = Resolver(snapshot, clients, forwarder)
    return resolver


def load_snapshot(state_dir: StateDir, previous: Snapshot | None = None) -> Snapshot:
    """Read the routing view. Keep `previous` if only it has the cluster's records."""
    discovery = read_discovery(state_dir.discovery)
    if discovery is None:
        return previous or Snapshot(FollowResponse(), "", is_known=False)
    if discovery.local.version != LocalRouting.VERSION_1:
        return _migrate(discovery, state_dir)
    snapshot = Snapshot.from_file(discovery)
    return previous if previous and previous.is_known and not snapshot.is_known else snapshot


def _migrate(discovery: FollowResponse, state_dir: StateDir) -> Snapshot:
    """Stored data: up to 0.4.0, the node ID and the ports were in other files."""
    # The parent writes its report in the background, and the first one has no node ID. A server
    # without the ID would find no addresses and delete the redirect rules of running tasks.
    node_id = _read_node_id(state_dir.node_report) or _read_attached_id(state_dir.attachments)
    return Snapshot(discovery, node_id, DynamicPorts(state_dir.volatile.dynamic_ports).all)


def _read_attached_id(path: Path) -> str:
    """Return the node ID that the agent saved with its network attachments, or ""."""
    node = cache_files.load(api.Node, path, lambda: mirror.read(path))
    return "" if node is None else node.id


def _read_node_id(report: Path) -> str:
    """Return the node ID from the parent's status report, or "" if it is unavailable."""
    try:
        return str(json.loads(mirror.read(report))["node_id"])
    except (OSError, ValueError, KeyError, TypeError):
        return ""
