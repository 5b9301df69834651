"""When nobody comes by name any more to a task that is to stop.

How long a task whose door is shut needs to take in who stands before it.

A connection that was led to it just before is made while the client answers, then waits for the
program to accept it. A program that stops listening earlier would refuse both.
"""

import asyncio
import contextlib
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.clock import Clock, time_limit
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress import conntrack
from workers.agent.networks.ingress.listeners import list_listeners

_TOLD_SECONDS: Final = 1.0


async def wait_dns_expired(task: api.Task, discovery: Discovery, clock: Clock) -> None:
    """Return once no answer holds any more that had its address.

    At once where no other task of its service could take over, and where it has no name.
    """
    if not any(_is_named(one.network) for one in task.networks):
        return
    with contextlib.suppress(TimeoutError):  # no manager is there to tell
        async with time_limit(_TOLD_SECONDS):
            async for _ in discovery.changes():
                if task.id not in discovery.tasks:
                    break
    others = (one for one in discovery.service_tasks(task.service_id) if one.id != task.id)
    if task.service_id in discovery.services and any(others):
        await clock.sleep(networks.DNS_TTL_SECONDS)


def _is_named(network: api.Network) -> bool:
    return network.driver_state.name == networks.NODES and not networks.is_ingress(network)


_LOOK_SECONDS: Final = 0.02
_QUIET_LOOKS: Final = 2  # a packet may have passed the old rules while they were replaced


async def wait_drained(address: str, pid: int, clock: Clock) -> None:
    """Return once nobody is on the way to that address, or waits for that process."""
    quiet = 0
    while quiet < _QUIET_LOOKS:
        await clock.sleep(_LOOK_SECONDS)
        quiet = 0 if await asyncio.to_thread(_is_awaited, address, pid) else quiet + 1


def _is_awaited(address: str, pid: int) -> bool:
    waiting = pid and any(one.backlog for one in list_listeners("tcp", str(pid)))
    return bool(waiting) or conntrack.count_handshakes(address) > 0
