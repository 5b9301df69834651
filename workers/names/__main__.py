"""python -m workers.names: answer for the names of services, until a stop."""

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
from workers.names.forwarder import Forwarder
from workers.names.redirect import CommandError, Redirect, remove
from workers.names.resolver import Resolver
from workers.names.server import Server
from workers.names.snapshots import Snapshot
from workers.names.state_files import read_discovery, watch_file
from workers.program import run_worker


async def main(link: ParentLink) -> None:
    """Serve until cancelled; what the kernel was told stays for the next one, if it is needed."""
    state_dir = StateDir(link.config.state_dir)
    try:
        await _serve(link, state_dir)
    finally:
        if not _picture(state_dir).services:
            with contextlib.suppress(CommandError):
                await remove()


async def _serve(link: ParentLink, state_dir: StateDir) -> None:
    clock = SystemClock()
    others = Forwarder(clock, random.SystemRandom(), lambda: desk.snapshot.network_by_address)
    desk = Resolver(_picture(state_dir), DnsClients(state_dir.dns_clients), others)
    async with Server(desk) as server, asyncio.TaskGroup() as group:
        redirect = Redirect(server.port, clock)
        noted = DynamicPorts(state_dir.dynamic_ports)

        def learn() -> None:
            desk.snapshot = _picture(state_dir, desk.snapshot)
            redirect.update(
                desk.snapshot.network_by_address, desk.snapshot.dynamic_ports(noted.all)
            )

        with watch_file(state_dir.discovery, learn), watch_file(state_dir.dynamic_ports, learn):
            learn()  # it may have changed before that
            group.create_task(redirect.run())
            await redirect.applied.wait()
            link.report(Ready())
            await asyncio.get_running_loop().create_future()


def _picture(state_dir: StateDir, last: Snapshot | None = None) -> Snapshot:
    told = read_discovery(state_dir.discovery)
    if told is None and last is not None:
        return last
    return Snapshot(told or FollowResponse(), _node_id(state_dir.node_report))


def _node_id(report: Path) -> str:
    """As the parent last said it."""
    try:
        return str(json.loads(report.read_bytes())["node_id"])
    except (OSError, ValueError, KeyError, TypeError):
        return ""


if __name__ == "__main__":
    run_worker("names", main)
