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
from swarmd.state.dns_clients import Askers
from swarmd.state.dynamic_ports import ChosenPorts
from swarmd.state.state_dir import StateDir
from workers.names.desk import Desk
from workers.names.following import read, replaced
from workers.names.host_servers import HostServers
from workers.names.picture import Picture
from workers.names.redirect import Redirect, RedirectError, remove
from workers.names.server import Server
from workers.program import run_worker


async def main(link: ParentLink) -> None:
    """Serve until cancelled; what the kernel was told stays for the next one, if it is needed."""
    state_dir = StateDir(link.config.state_dir)
    try:
        await _serve(link, state_dir)
    finally:
        if not _picture(state_dir).services:
            with contextlib.suppress(RedirectError):
                await remove()


async def _serve(link: ParentLink, state_dir: StateDir) -> None:
    clock = SystemClock()
    others = HostServers(clock, random.SystemRandom(), lambda: desk.picture.network_of)
    desk = Desk(_picture(state_dir), Askers(state_dir.askers), others)
    async with Server(desk) as server, asyncio.TaskGroup() as group:
        redirect = Redirect(server.port, clock)
        noted = ChosenPorts(state_dir.chosen_ports)

        def learn() -> None:
            desk.picture = _picture(state_dir, desk.picture)
            redirect.lead(desk.picture.network_of, desk.picture.chosen_ports(noted.all))

        with replaced(state_dir.discovery, learn), replaced(state_dir.chosen_ports, learn):
            learn()  # it may have changed before that
            group.create_task(redirect.run())
            await redirect.applied.wait()
            link.report(Ready())
            await asyncio.get_running_loop().create_future()


def _picture(state_dir: StateDir, last: Picture | None = None) -> Picture:
    told = read(state_dir.discovery)
    if told is None and last is not None:
        return last
    return Picture(told or FollowResponse(), _node_id(state_dir.node_report))


def _node_id(report: Path) -> str:
    """As the parent last said it."""
    try:
        return str(json.loads(report.read_bytes())["node_id"])
    except (OSError, ValueError, KeyError, TypeError):
        return ""


if __name__ == "__main__":
    run_worker("names", main)
