"""When nobody comes by name any more to a task that is to stop."""

import contextlib
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.clock import Clock, time_limit
from workers.agent.discovery import Discovery

_TOLD_SECONDS: Final = 1.0


async def forgotten(task: api.Task, discovery: Discovery, clock: Clock) -> None:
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
    others = (one for one in discovery.tasks_of(task.service_id) if one.id != task.id)
    if task.service_id in discovery.services and any(others):
        await clock.sleep(networks.NAMED_SECONDS)


def _is_named(network: api.Network) -> bool:
    return network.driver_state.name == networks.NODES and not networks.is_ingress(network)
