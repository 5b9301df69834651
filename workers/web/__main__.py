"""Entry point of the web process: python -m workers.web."""

import os
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.common.clock import SystemClock
from swarmd.config import ENGINE_API_TLS_FILES
from swarmd.errors import CannotBootError
from swarmd.ipc.environment import LISTENERS, USER_LISTENERS
from swarmd.ipc.messages import Ready
from swarmd.ipc.parent_link import ParentLink
from swarmd.state.state_dir import StateDir
from workers.common.program import run_worker
from workers.web.dashboard.launcher import DashboardLauncher
from workers.web.engine_api.app import EngineApi
from workers.web.host import Host
from workers.web.http.server import Server

IDLE_SECONDS: Final = 300.0


async def main(link: ParentLink) -> None:
    """Serve the inherited listeners until the server is idle or this task is cancelled."""
    clock = SystemClock()
    server, state_dir = Server(clock, IDLE_SECONDS), StateDir(link.config.state_dir)
    # Users with a role have their own connection to the manager, so they cannot block admins.
    async with Host(link.config) as host, Host(link.config) as user_host:
        dashboard = DashboardLauncher(server, host, user_host, clock)
        dashboard.take_over(state_dir)
        routes = dashboard.routes
        api, user_api = EngineApi(host, *routes), EngineApi(user_host, *routes)
        for listener in _inherit(LISTENERS):
            is_unix = listener.family == socket.AF_UNIX
            server.listen(
                listener, api, None if is_unix else _create_tls_context(link.config.engine_api_tls)
            )
        for listener in _inherit(USER_LISTENERS):
            server.listen(listener, user_api, is_user_socket=True)
        link.report(Ready())
        try:
            await server.wait_idle()
        finally:
            await dashboard.hand_over(state_dir)
            await server.close()


def _inherit(variable: str) -> Iterator[socket.socket]:
    for descriptor in map(int, os.environ.pop(variable, "").split()):
        os.set_inheritable(descriptor, False)
        yield socket.socket(fileno=descriptor)


def _create_tls_context(directory: str) -> ssl.SSLContext:
    """Create a mutual TLS context from the files in a directory. Invalid files abort startup."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    ca, certificate, key = (Path(directory) / name for name in ENGINE_API_TLS_FILES)
    try:
        context.load_verify_locations(ca)
        context.load_cert_chain(certificate, key)
    except (OSError, ssl.SSLError) as error:
        raise CannotBootError(f"--engine-api-tls {directory}: {error}") from error
    return context


if __name__ == "__main__":
    run_worker("web", main)
