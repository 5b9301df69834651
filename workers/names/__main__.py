"""Entry point of the DNS server process: python -m workers.names."""

import asyncio

from swarmd.common.clock import SystemClock
from swarmd.common.logs import fields, get_logger
from swarmd.ipc.messages import Ready, Status
from swarmd.ipc.parent_link import ParentLink
from swarmd.state.dns_clients import DnsClients
from swarmd.state.state_dir import StateDir
from workers.common.program import run_worker
from workers.common.reconcile import reporting_to
from workers.names import standby
from workers.names.redirect import Redirect, remove_if_unused
from workers.names.server import Server
from workers.names.setup import create_resolver, load_snapshot
from workers.names.shared_address import SharedAddress
from workers.names.state_files import watch_file

log = get_logger(__name__)


async def main(link: ParentLink) -> None:
    """Serve until cancelled. The redirect rules stay installed if services or tasks remain."""
    state_dir = StateDir(link.config.state_dir)

    def report(_kind: object, message: str, **_: str) -> None:
        link.report(Status({"problem": message}))

    report(None, "")  # The previous process may have reported one.
    try:
        with reporting_to(report):
            await _serve(link, state_dir)
    finally:
        await remove_if_unused(load_snapshot(state_dir))


async def _serve(link: ParentLink, state_dir: StateDir) -> None:
    clock = SystemClock()
    resolver = create_resolver(load_snapshot(state_dir), DnsClients(state_dir), clock)
    sockets = await asyncio.to_thread(standby.take_over, state_dir)
    async with (
        Server(resolver, shared_address=SharedAddress(state_dir), sockets=sockets) as server,
        asyncio.TaskGroup() as group,
    ):
        redirect = Redirect(server.port, clock)

        def reload() -> None:
            resolver.snapshot = load_snapshot(state_dir, resolver.snapshot)
            redirect.follow(resolver.snapshot)

        with watch_file(state_dir.discovery, reload):
            reload()  # the file may have changed before the watch was set up
            group.create_task(redirect.run())
            await redirect.wait_applied()
            link.report(Ready())
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                _start_standby(state_dir, server)


def _start_standby(state_dir: StateDir, server: Server) -> None:
    try:
        standby.start(state_dir, server.sockets)
    except OSError as error:
        log.warning("failed to start the standby DNS server", extra=fields(reason=error))


if __name__ == "__main__":
    run_worker("names", main)
