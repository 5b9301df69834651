"""Receive the service discovery records from the managers."""

import copy
import functools
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Any, Final, TypeVar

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
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnimplementedError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.sockets import join_host_port, source_host, split_host_port
from swarmd.rules.networking import addresses
from workers.agent.networks.view import Records
from workers.common.reconcile import Failures

log = get_logger(__name__)
_Record = TypeVar("_Record", FoundNetwork, FoundNode, FoundService, FoundTask)
_FIRST_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0
_ANY_PORT = 1


class Discovery:
    """The managers' records of the cluster's networks, nodes, services and tasks."""

    def __init__(
        self,
        clock: Clock,
        rng: Random,
        manager_address: Callable[[str], str] = lambda _: "",
    ) -> None:
        """Start without records. `manager_address` maps a manager's node ID to its HOST:PORT."""
        self._manager_address = manager_address
        self._clock = clock
        self._rng = rng
        self.records = Watched(Records())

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
                            self.apply(messages)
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

    def apply(self, messages: Iterable[FollowResponse]) -> None:
        """Apply a batch of changes and notify the watchers, in one step."""
        records = functools.reduce(_merge, messages, self.records.value)
        nodes = replace_loopback_hosts(records.nodes.values(), self._manager_address)
        self.records.set(replace(records, nodes={node.id: node for node in nodes}))


def _merge(records: Records, message: FollowResponse) -> Records:
    def update(old: Mapping[str, _Record], new: Iterable[_Record]) -> dict[str, _Record]:
        kept = {} if message.complete else dict(old)
        for key in message.removed:
            kept.pop(key, None)
        return kept | {record.id: record for record in new}

    return Records(
        is_known=records.is_known or message.complete,
        networks=update(records.networks, message.networks),
        nodes=update(records.nodes, message.nodes),
        services=update(records.services, message.services),
        tasks=update(records.tasks, [*message.starting_tasks, *message.tasks]),
    )


def replace_loopback_hosts(
    nodes: Iterable[FoundNode], manager_address: Callable[[str], str]
) -> list[FoundNode]:
    """Replace loopback hosts with the address that this node uses to reach each manager.

    `manager_address` maps a node ID to HOST:PORT. If that is a loopback address too, the manager is
    on this host, and the source address for reaching another node is used.

    A manager that listens on all addresses and has no default route cannot determine its own
    address. Its agent connects over loopback, which other hosts cannot use.
    """
    records = [copy.copy(node) if _is_local(node.host) else node for node in nodes]
    remote_host = next((node.host for node in records if not _is_local(node.host)), "")
    for node in records:
        if _is_local(node.host):
            host = split_host_port(manager_address(node.id))[0]
            if _is_local(host) and remote_host:
                host = source_host(join_host_port(remote_host, _ANY_PORT))
            node.host = host or node.host
    return records


def _is_local(host: str) -> bool:
    address = addresses.parse(host)
    return not host or (address is not None and address.is_loopback)
