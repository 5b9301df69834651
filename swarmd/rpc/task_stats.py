"""Fetch the resource use of tasks from the nodes that run them."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from grpc import aio

from swarmd.api.protos.stats_pb2 import StatsRequest, StatsResponse, TaskStats
from swarmd.common.concurrency import time_limit
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.node_calls import decode, open_call

OPERATION: Final = "stats"
_TIMEOUT_SECONDS: Final = 20.0
_CONCURRENT_NODES: Final = 50


@dataclass(slots=True)
class ClusterStats:
    """The results from several nodes."""

    tasks: dict[str, TaskStats] = field(default_factory=dict)
    """By task ID."""
    errors: dict[str, SwarmError] = field(default_factory=dict)
    """By node ID."""


async def read_node(
    channel: aio.Channel, node_id: str, request: StatsRequest, seconds: float = _TIMEOUT_SECONDS
) -> list[TaskStats]:
    """Return the usage of the selected tasks on one node, or raise SwarmError."""
    results: list[TaskStats] = []
    try:
        async with (
            time_limit(seconds),
            open_call(channel, node_id, OPERATION, request.SerializeToString()) as stream,
        ):
            async for message in stream:
                results += decode(StatsResponse, message).tasks
    except TimeoutError as error:
        reason = f"node {node_id} did not respond within {seconds:g} s"
        raise UnavailableError(reason) from error
    return results


async def read_nodes(
    channel: aio.Channel,
    node_ids: Iterable[str],
    request: StatsRequest,
    seconds: float = _TIMEOUT_SECONDS,
) -> ClusterStats:
    """Query nodes in parallel. A node that fails does not affect the results of the others."""
    stats, limit = ClusterStats(), asyncio.Semaphore(_CONCURRENT_NODES)

    async def read(node_id: str) -> None:
        async with limit:
            try:
                results = await read_node(channel, node_id, request, seconds)
            except SwarmError as error:
                stats.errors[node_id] = error
            else:
                stats.tasks.update((result.task_id, result) for result in results)

    await asyncio.gather(*map(read, node_ids))
    return stats
