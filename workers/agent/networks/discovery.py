"""Service discovery data from the managers, used for overlay networks, the routing mesh and DNS.

The data is also saved to a file. Other processes on this node read it, and it keeps DNS and
published ports working while no manager is reachable. The file is only a cache, so an unreadable
one is treated as empty.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from random import Random
from typing import TYPE_CHECKING, Any, Final

from grpc import aio

from swarmd.api.protos.discovery_pb2 import (
    FollowRequest,
    FollowResponse,
    FoundNetwork,
    FoundNode,
    FoundService,
    FoundTask,
)
from swarmd.api.protos.discovery_pb2_grpc import DiscoveryStub
from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.errors import SwarmError, UnimplementedError
from swarmd.logs import fields, get_logger
from swarmd.rpc.errors import from_rpc_error
from swarmd.state import cache_files
from workers.agent.networks import node_addresses
from workers.common.reconcile import Failures

if TYPE_CHECKING:
    from workers.agent.networks.host import CacheFile

log = get_logger(__name__)
_FIRST_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0


class Discovery:
    """This node's view of the cluster's networks, nodes, services and tasks."""

    def __init__(
        self,
        file: "CacheFile",
        clock: Clock,
        rng: Random,
        manager_address: Callable[[str], str] = lambda _: "",
    ) -> None:
        """Load the cache. `manager_address` maps a manager's node ID to its HOST:PORT."""
        self._manager_address = manager_address
        self.networks: dict[str, FoundNetwork] = {}
        self.nodes: dict[str, FoundNode] = {}
        self.services: dict[str, FoundService] = {}
        self.tasks: dict[str, FoundTask] = {}
        self.starting_tasks: dict[str, FoundTask] = {}
        self._tasks_by_service: dict[str, dict[str, FoundTask]] = defaultdict(dict)
        self._file = file
        self._clock = clock
        self._rng = rng
        self._changed = asyncio.Event()
        self._save_lock = asyncio.Lock()
        self._merge([cache_files.load(FollowResponse, file.path, file.load) or FollowResponse()])

    def service_tasks(self, service_id: str) -> Sequence[FoundTask]:
        """Return the tasks of a service that accept connections, ordered by slot."""
        tasks = self._tasks_by_service.get(service_id, {})
        return sorted(tasks.values(), key=lambda task: (task.slot, task.id))

    async def changes(self) -> AsyncIterator[None]:
        """Yield immediately, and then whenever the data has changed since the previous yield."""
        while True:
            changed = self._changed
            yield
            await changed.wait()

    async def follow(self, channel: aio.Channel) -> None:
        """Stream updates from a manager. Return only if it does not support service discovery."""
        backoff = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        follow: Any = DiscoveryStub(channel).Follow
        with Failures("follow service discovery", self._clock, quiet=True) as failures:
            while True:
                reason = SwarmError("the manager ended the stream")
                messages: list[FollowResponse] = []
                try:
                    async for message in follow(FollowRequest()):
                        messages.append(message)
                        if not message.more:
                            await self.apply(messages)
                            messages = []
                            backoff.reset()
                            failures.clear()
                except aio.AioRpcError as error:
                    reason = from_rpc_error(error)
                if isinstance(reason, UnimplementedError):
                    log.debug(
                        "the manager does not support service discovery",
                        extra=fields(reason=reason),
                    )
                    return
                failures.add(reason)
                await self._clock.sleep(backoff.next())

    async def apply(self, messages: Iterable[FollowResponse]) -> None:
        """Apply the changes, save the result and notify watchers."""
        self._merge(messages)
        snapshot = FollowResponse(
            complete=True,
            networks=self.networks.values(),
            nodes=self.nodes.values(),
            services=self.services.values(),
            tasks=self.tasks.values(),
            starting_tasks=self.starting_tasks.values(),
        )
        async with self._save_lock:
            await self._file.save(cache_files.encode(snapshot))
        self._changed.set()
        self._changed = asyncio.Event()

    def _merge(self, messages: Iterable[FollowResponse]) -> None:
        for message in messages:
            if message.complete:
                for records in (self.networks, self.nodes, self.services, self.tasks):
                    records.clear()
                self.starting_tasks.clear()
                self._tasks_by_service.clear()
            for key in message.removed:
                self._remove(key)
            self.networks |= {network.id: network for network in message.networks}
            self.nodes |= {node.id: node for node in message.nodes}
            self.services |= {service.id: service for service in message.services}
            for task in message.starting_tasks:
                self._remove(task.id)
                self.starting_tasks[task.id] = task
            for task in message.tasks:
                self.starting_tasks.pop(task.id, None)
                self.tasks[task.id] = self._tasks_by_service[task.service_id][task.id] = task
        node_addresses.replace_loopback_hosts(self.nodes.values(), self._manager_address)

    def _remove(self, key: str) -> None:
        for records in (self.networks, self.nodes, self.services, self.starting_tasks):
            records.pop(key, None)
        if task := self.tasks.pop(key, None):
            del self._tasks_by_service[task.service_id][key]
            if not self._tasks_by_service[task.service_id]:
                del self._tasks_by_service[task.service_id]
