"""Entry point of the DNS server process: python -m workers.names."""

import asyncio
import contextlib
import json
import random
from pathlib import Path

from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.clock import SystemClock
from swarmd.ipc.messages import Ready
from swarmd.ipc.parent_link import ParentLink
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dynamic_ports import DynamicPorts
from swarmd.state.state_dir import StateDir
from swarmd.system.commands import CommandError
from workers.names.forwarder import Forwarder
from workers.names.redirect import Redirect, remove
from workers.names.resolver import Resolver
from workers.names.server import Server
from workers.names.shared_address import SHARED_ADDRESS, SharedAddress, is_used_by_host
from workers.names.snapshots import Snapshot
from workers.names.state_files import read_discovery, watch_file
from workers.program import run_worker


async def main(link: ParentLink) -> None:
    """Serve until cancelled. The redirect rules stay installed if services or tasks remain."""
    state_dir = StateDir(link.config.state_dir)
    try:
        await _serve(link, state_dir)
    finally:
        discovery = _load_snapshot(state_dir).discovery
        if not (discovery.services or discovery.tasks):
            with contextlib.suppress(CommandError):
                await remove()


async def _serve(link: ParentLink, state_dir: StateDir) -> None:
    clock = SystemClock()
    forwarder = Forwarder(
        clock, random.SystemRandom(), lambda: resolver.snapshot.network_by_address
    )
    resolver = Resolver(_load_snapshot(state_dir), DnsClients(state_dir.dns_clients), forwarder)
    shared_address = SharedAddress(state_dir.tasks)
    async with (
        Server(resolver, shared_address=shared_address) as server,
        asyncio.TaskGroup() as group,
    ):
        redirect = Redirect(server.port, clock)
        dynamic_ports = DynamicPorts(state_dir.dynamic_ports)

        def reload() -> None:
            resolver.snapshot = _load_snapshot(state_dir, resolver.snapshot)
            addresses = set(resolver.snapshot.network_by_address)
            if addresses and not is_used_by_host():
                addresses.add(SHARED_ADDRESS)
            redirect.update(addresses, resolver.snapshot.dynamic_ports(dynamic_ports.all))

        with watch_file(state_dir.discovery, reload), watch_file(state_dir.dynamic_ports, reload):
            reload()  # the files may have changed before the watches were set up
            group.create_task(redirect.run())
            await redirect.applied.wait()
            link.report(Ready())
            await asyncio.get_running_loop().create_future()


def _load_snapshot(state_dir: StateDir, previous: Snapshot | None = None) -> Snapshot:
    discovery = read_discovery(state_dir.discovery)
    if discovery is None and previous is not None:
        return previous
    return Snapshot(discovery or FollowResponse(), _read_node_id(state_dir.node_report))


def _read_node_id(report: Path) -> str:
    """Return the node ID from the parent's status report, or "" if it is unavailable."""
    try:
        return str(json.loads(report.read_bytes())["node_id"])
    except (OSError, ValueError, KeyError, TypeError):
        return ""


if __name__ == "__main__":
    run_worker("names", main)
