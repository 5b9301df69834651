"""Read what exists only on one server, for commands that also work without the answer."""

from swarmd.api.protos.maintenance_pb2 import Holding
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.reconnection import optional
from swarmd.rpc import holdings


async def read_optional(control: Control, node_id: str) -> list[Holding]:
    """Return the node's holdings, or none if the manager does not respond or refuses."""
    found = []
    with optional():
        found += await holdings.read(control.channel, node_id)
    return found
