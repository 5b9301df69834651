"""Where services are, as the managers tell it: for networks, published ports and names.

    discovery.tasks_of(service_id)           what is known, always whole
    async for _ in discovery.changes(): …    once at first, then after each change

It is kept in a file too, so that names are answered and rules stand while no manager is there, and
so that other processes of this node can read it. The file is a copy: one that cannot be read is as
good as none.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final

from google.protobuf.message import DecodeError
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
from swarmd.state.state_dir import swap_file
from workers.agent.networks import node_addresses

log = get_logger(__name__)
_FIRST_RETRY_SECONDS: Final = 0.1
_LAST_RETRY_SECONDS: Final = 8.0
_FAILURES_BEFORE_WARNING: Final = 2  # one failure is normal when the leader changes


class Discovery:
    """What this node knows of others and their tasks."""

    def __init__(
        self,
        path: Path,
        clock: Clock,
        rng: Random,
        manager_address: Callable[[str], str] = lambda _: "",
    ) -> None:
        """`manager_at` has the address by which this node finds a manager, by node id."""
        self._manager_at = manager_address
        self.networks: dict[str, FoundNetwork] = {}
        self.nodes: dict[str, FoundNode] = {}
        self.services: dict[str, FoundService] = {}
        self.tasks: dict[str, FoundTask] = {}
        self._of_services: dict[str, dict[str, FoundTask]] = defaultdict(dict)
        self._path = path
        self._clock = clock
        self._random = rng
        self._changed = asyncio.Event()
        self._save_lock = asyncio.Lock()
        self._take([_read(path)])

    def service_tasks(self, service_id: str) -> Sequence[FoundTask]:
        """Those that take connections, by slot."""
        found = self._of_services.get(service_id, {})
        return sorted(found.values(), key=lambda one: (one.slot, one.id))

    async def changes(self) -> AsyncIterator[None]:
        """At once, then each time that something changed since the last turn; no end."""
        while True:
            changed = self._changed
            yield
            await changed.wait()

    async def follow(self, channel: aio.Channel) -> None:
        """Learn from the manager behind the channel, for as long as that has any to tell."""
        backoff = Backoff(_FIRST_RETRY_SECONDS, _LAST_RETRY_SECONDS, self._random)
        follow: Any = DiscoveryStub(channel).Follow
        failures = 0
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
                        if failures >= _FAILURES_BEFORE_WARNING:
                            log.info("service discovery stream restored")
                        failures = 0
            except aio.AioRpcError as error:
                reason = from_rpc_error(error)
            if isinstance(reason, UnimplementedError):
                log.debug(
                    "the manager does not tell where services are", extra=fields(reason=reason)
                )
                return
            failures += 1
            report = log.warning if failures == _FAILURES_BEFORE_WARNING else log.debug
            report(
                "service discovery stream failed; DNS and load balancing may be stale",
                extra=fields(reason=reason),
            )
            await self._clock.sleep(backoff.next())

    async def apply(self, messages: Iterable[FollowResponse]) -> None:
        """Apply the changes, save the result and notify watchers."""
        self._take(messages)
        everything = FollowResponse(
            complete=True,
            networks=self.networks.values(),
            nodes=self.nodes.values(),
            services=self.services.values(),
            tasks=self.tasks.values(),
        )
        try:
            async with self._save_lock:
                await asyncio.to_thread(_keep, self._path, everything)
        except OSError as error:
            about = fields(file=self._path, reason=error)
            log.warning("cannot save where services are: names may be old", extra=about)
        self._changed.set()
        self._changed = asyncio.Event()

    def _take(self, messages: Iterable[FollowResponse]) -> None:
        for message in messages:
            if message.complete:
                for kind in (self.networks, self.nodes, self.services, self.tasks):
                    kind.clear()
                self._of_services.clear()
            for key in message.removed:
                self._forget(key)
            self.networks |= {one.id: one for one in message.networks}
            self.nodes |= {one.id: one for one in message.nodes}
            self.services |= {one.id: one for one in message.services}
            for task in message.tasks:
                self.tasks[task.id] = self._of_services[task.service_id][task.id] = task
        node_addresses.replace_loopback_hosts(self.nodes.values(), self._manager_at)

    def _forget(self, key: str) -> None:
        for kind in (self.networks, self.nodes, self.services):
            kind.pop(key, None)
        if task := self.tasks.pop(key, None):
            del self._of_services[task.service_id][key]
            if not self._of_services[task.service_id]:
                del self._of_services[task.service_id]


def _read(path: Path) -> FollowResponse:
    try:
        return FollowResponse.FromString(path.read_bytes())
    except (OSError, DecodeError):
        return FollowResponse()


def _keep(path: Path, everything: FollowResponse) -> None:
    swap_file(path, everything.SerializeToString())
