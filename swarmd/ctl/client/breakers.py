"""Fetch the circuit breakers that delay the restarts of services."""

from collections.abc import Iterable

from swarmd.api.protos.governor_pb2 import Breaker, ListBreakersRequest
from swarmd.ctl.client.connection import Control
from swarmd.rpc.lists import if_supported


async def list_breakers(control: Control, service_ids: Iterable[str]) -> list[Breaker]:
    """Fetch the open circuit breakers. SwarmKit managers do not have any."""
    ids = list(service_ids)
    if not ids:
        return []
    reply = await if_supported(control.governor.ListBreakers(ListBreakersRequest(service_ids=ids)))
    return list(reply.breakers) if reply else []
