"""Stop services in the reverse order of their dependencies and priorities."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import TypeVar

from swarmd import api
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.settings import options
from swarmd.rules.supervisor_programs import Rank

T = TypeVar("T")


async def stop_dependents_first(
    items: Iterable[T],
    task_of: Callable[[T], api.Task],
    stop: Callable[[T], Awaitable[None]],
    known: Iterable[api.Task],
) -> None:
    """Stop each service's items as soon as the items that depend on it have stopped.

    The `known` tasks supply the dependencies of services without items, such as a migration.
    """
    by_service: defaultdict[str, list[T]] = defaultdict(list)
    running = []
    for item in items:
        running.append(task_of(item))
        by_service[running[-1].service_annotations.name].append(item)
    idle = [task for task in known if task.service_annotations.name not in by_service]
    dependents = _find_dependents(running, idle)
    stopped = {name: asyncio.Event() for name in dependents}

    async def stop_service(name: str) -> None:
        for dependent in dependents[name]:
            await stopped[dependent].wait()
        await asyncio.gather(*map(stop, by_service[name]))
        stopped[name].set()

    async with asyncio.TaskGroup() as group:
        for name in stopped:
            group.create_task(stop_service(name))


def _find_dependents(running: Sequence[api.Task], idle: Sequence[api.Task]) -> dict[str, list[str]]:
    """Map each service to those that stop before it."""
    edges = [
        (dependency, task.service_annotations.name)
        for task in (*running, *idle)
        for dependency in options.of_task(task).depends_on
    ]
    ranks = ((task.service_annotations.name, supervisor_programs.rank_of(task)) for task in running)
    edges += _order_priorities({name: rank for name, rank in ranks if rank})
    dependents = {task.service_annotations.name: list[str]() for task in running}
    for name, dependent in dict.fromkeys(edges):
        dependents.setdefault(name, []).append(dependent)
        dependents.setdefault(dependent, [])
    # Tasks keep the labels they were created with, so old and new ones can form a cycle.
    while cycle := dependencies.cycle(dependents):
        dependents[cycle[0]].remove(cycle[1])
    return dependents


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
