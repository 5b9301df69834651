"""Warnings about services that run apart from a dependency on the host's network."""

import contextlib
from collections.abc import Collection
from itertools import groupby

from grpc import aio

from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_tasks
from swarmd.rules.scheduling import localhost


async def list_separations(control: Control, service_ids: Collection[str]) -> list[str]:
    """Return a warning for each separated pair that includes one of the services."""
    with contextlib.suppress(aio.AioRpcError):  # this must not change the exit status
        found = await _find(control, service_ids)
        return [
            f"{localhost.Separation(*pair, ', '.join(item.host for item in items))}: if it uses"
            " that address, constrain both to one node or attach both to one network"
            for pair, items in groupby(found, key=lambda item: (item.client, item.server))
        ]
    return []


async def _find(control: Control, service_ids: Collection[str]) -> list[localhost.Separation]:
    nodes = await list_all(control, "node")
    if len(nodes) <= 1:
        return []
    services, networks = await list_all(control, "service"), await list_all(control, "network")
    links = [
        link
        for link in localhost.find_links(services, networks)
        if any(service.id in service_ids for service in link)
    ]
    linked = sorted({service.id for link in links for service in link})
    tasks = await list_tasks(control, service_ids=linked) if linked else []
    return localhost.find_separations(links, tasks, nodes)
