"""The DNS server that runs in the agent while no task uses DNS. It never waits for the disk."""

from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched, background
from swarmd.state.dns_clients import DnsClients
from workers.names.redirect import Redirect, remove_if_unused
from workers.names.server import Server
from workers.names.setup import create_resolver
from workers.names.snapshots import Snapshot


async def serve(view: Watched[FollowResponse], clients: DnsClients, clock: Clock) -> None:
    """Answer queries from the routing view until cancelled. Raises OSError."""
    resolver = create_resolver(Snapshot.from_file(view.value), clients, clock)
    try:
        async with Server(resolver) as server:
            redirect = Redirect(server.port, clock)
            async with background(redirect.run()):
                async for _ in view:
                    resolver.snapshot = Snapshot.from_file(view.value)
                    redirect.follow(resolver.snapshot)
    finally:
        await remove_if_unused(Snapshot.from_file(view.value))
