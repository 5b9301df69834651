"""Probe other nodes for the leader, which needs a second opinion before it marks one as down."""

import contextlib
from collections.abc import Iterable
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.node_loss_pb2 import FollowProbesRequest, ReportProbesRequest
from swarmd.api.protos.node_loss_pb2_grpc import NodeLossStub
from swarmd.common.clock import Clock
from swarmd.errors import UnimplementedError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rules.networking import addresses
from swarmd.system.network.ping import Pinger
from workers.common.reconcile import Failures

_PROBES: Final = 4
_INTERVAL_SECONDS: Final = 0.25
_CALL_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 2.0


async def follow(channel: aio.Channel, clock: Clock) -> None:
    """Answer the leader's requests until cancelled. Return if the leader does not send any."""
    stub: Any = NodeLossStub(channel)
    with Failures("follow probe requests", clock, quiet=True) as failures:
        while True:
            failures.clear_unless_repeated()
            call = stub.FollowProbes(FollowProbesRequest())
            try:
                async for request in call:
                    report = await probe(request.addresses, clock)
                    await stub.ReportProbes(report, timeout=_CALL_SECONDS)
            except aio.AioRpcError as failure:
                error = from_rpc_error(failure)
                if isinstance(error, UnimplementedError):
                    return
                failures.add(error)
            finally:
                call.cancel()
            await clock.sleep(_RETRY_SECONDS)


async def probe(hosts: Iterable[str], clock: Clock) -> ReportProbesRequest:
    """Ping IP addresses. One that this node cannot send to is left out of the report."""
    silent, reachable = set(filter(addresses.parse, hosts)), set[str]()
    with contextlib.closing(Pinger()) as pinger:
        for _ in range(_PROBES):
            if silent := pinger.send(silent):
                await clock.sleep(_INTERVAL_SECONDS)
                reachable |= pinger.receive()
                silent -= reachable
    return ReportProbesRequest(reachable=sorted(reachable), unreachable=sorted(silent))
