"""Stop services in reverse dependency order."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from swarmd import api
from swarmd.api.lifecycle import dependencies
from swarmd.api.settings import options

T = TypeVar("T")


async def stop_dependents_first(
    items: Iterable[T], task_of: Callable[[T], api.Task], stop: Callable[[T], Awaitable[None]]
) -> None:
    """Stop each service's items as soon as the items that depend on it have stopped."""
    by_service: defaultdict[str, list[T]] = defaultdict(list)
    dependents: defaultdict[str, list[str]] = defaultdict(list)
    for item in items:
        task = task_of(item)
        name = task.service_annotations.name
        by_service[name].append(item)
        for dependency in options.of_task(task).depends_on:
            if name not in dependents[dependency]:
                dependents[dependency].append(name)
    # Tasks keep the labels they were created with, so old and new ones can form a cycle.
    while cycle := dependencies.cycle(dependents):
        dependents[cycle[0]].remove(cycle[1])
    stopped = {name: asyncio.Event() for name in by_service}

    async def stop_service(name: str) -> None:
        for dependent in dependents[name]:
            await stopped[dependent].wait()
        await asyncio.gather(*map(stop, by_service[name]))
        stopped[name].set()

    async with asyncio.TaskGroup() as group:
        for name in by_service:
            group.create_task(stop_service(name))
