"""Stop services in the reverse order of their dependencies and priorities."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import TypeVar

from swarmd import api
from swarmd.api import supervisor_programs
from swarmd.api.lifecycle import dependencies
from swarmd.api.settings import options
from swarmd.api.supervisor_programs import Rank

T = TypeVar("T")


async def stop_dependents_first(
    items: Iterable[T], task_of: Callable[[T], api.Task], stop: Callable[[T], Awaitable[None]]
) -> None:
    """Stop each service's items as soon as the items that depend on it have stopped."""
    by_service: defaultdict[str, list[T]] = defaultdict(list)
    dependents: defaultdict[str, list[str]] = defaultdict(list)
    ranks: dict[str, Rank] = {}
    for item in items:
        task = task_of(item)
        name = task.service_annotations.name
        by_service[name].append(item)
        if rank := supervisor_programs.rank_of(task):
            ranks[name] = rank
        for dependency in options.of_task(task).depends_on:
            if name not in dependents[dependency]:
                dependents[dependency].append(name)
    for name, awaited in _order_priorities(ranks):
        by_service.setdefault(name, [])
        dependents[name].append(awaited)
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


def _order_priorities(ranks: Mapping[str, Rank]) -> Iterator[tuple[str, str]]:
    """Yield each service with one that stops before it.

    A service without items stands for each priority, so that no program waits for all the others.
    """
    levels = pairwise(sorted(set(ranks.values())))
    following = {rank: higher for rank, higher in levels if rank.stack == higher.stack}
    for name, rank in ranks.items():
        yield str(rank), name
        if rank in following:
            yield name, str(following[rank])
