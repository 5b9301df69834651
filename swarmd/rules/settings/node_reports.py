"""Wait for nodes to report their capabilities before a client adapts a spec to them.

A fallback is stored in the spec, so it would outlast the moment in which it seemed necessary.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes, times
from swarmd.common.clock import Clock, SystemClock
from swarmd.errors import UnavailableError
from swarmd.rules.networking import routing_mesh

_WAIT_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.2


async def wait_for_reports(
    list_nodes: Callable[[], Awaitable[Sequence[api.Node]]], clock: Clock | None = None
) -> Sequence[api.Node]:
    """Return the nodes that have reported, once no report that matters is expected.

    Raise UnavailableError if no manager reports in time.
    """
    clock = clock or SystemClock()
    deadline = clock.monotonic() + _WAIT_SECONDS
    while True:
        members = await list_nodes()
        managers = list(filter(nodes.is_manager, members))
        is_late = clock.monotonic() >= deadline
        if managers and not any(map(_has_reported, managers)):
            if is_late:
                name = managers[0].description.hostname or managers[0].id
                raise UnavailableError(
                    f"manager {name} has not reported its capabilities within"
                    f" {_WAIT_SECONDS:.0f}s: run `swarmd status` on it, then try again"
                )
        elif is_late or not _expects_report(members, clock.now()):
            return [node for node in members if node.HasField("description")]
        await clock.sleep(_POLL_SECONDS)


def _has_reported(manager: api.Node) -> bool:
    # An imported manager has Docker Engine's description until its agent registers.
    is_imported = networks.has_docker_overlay(manager) and not nodes.is_ready(manager)
    return manager.HasField("description") and not is_imported


def _expects_report(members: Sequence[api.Node], now: float) -> bool:
    """Return whether a joining node could prevent a fallback. Some joins never finish."""
    joining = [
        node
        for node in members
        if not node.HasField("description")
        and now - times.seconds(node.meta.created_at) < _WAIT_SECONDS
    ]
    return bool(joining) and (
        any(map(nodes.is_manager, joining)) or networks.NODES not in routing_mesh.drivers(members)
    )
