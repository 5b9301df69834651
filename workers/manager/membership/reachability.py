"""Health checks of the other managers.

An open port is not enough, because the kernel accepts connections for a hung process.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from types import TracebackType
from typing import Any, Final, Self

from grpc import aio

from swarmd import api
from swarmd.api.protos.health_pb2_grpc import HealthStub
from swarmd.rpc.channel import FAST_KEEPALIVE, dial_manager
from swarmd.security.certificates import NodeCertificates
from workers.manager.membership.health import RAFT, VERSION, ServingStatus

_TIMEOUT_SECONDS: Final = 3.0  # allows for a TLS handshake on a slow, lossy network
# Drop dead connections and reconnect quickly, so that a recovered manager is detected soon.
_CHANNEL_OPTIONS: Final = {
    **FAST_KEEPALIVE,
    "grpc.min_reconnect_backoff_ms": 4_000,  # gRPC uses this as the connect timeout
    "grpc.max_reconnect_backoff_ms": 1_000,
}


class HealthProber:
    """A health check client that keeps one channel open per manager."""

    def __init__(self, load_certificates: Callable[[], NodeCertificates]) -> None:
        self._load_certificates = load_certificates
        self._certificates: NodeCertificates | None = None
        self._channels: dict[str, aio.Channel] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._close_except(())

    async def probe(self, addresses: Collection[str]) -> Mapping[str, int | None]:
        """Map the address of each healthy manager to its store version, if it reports one.

        Raises CorruptStateError if the local certificate cannot be read.
        """
        certificates = await asyncio.to_thread(self._load_certificates)
        await self._close_except(addresses if certificates == self._certificates else ())
        self._certificates = certificates
        for address in set(addresses) - self._channels.keys():
            self._channels[address] = dial_manager(address, certificates, _CHANNEL_OPTIONS)
        targets = [*self._channels.items()]
        responses = await asyncio.gather(*(_check_health(channel) for _, channel in targets))
        results = zip(targets, responses, strict=True)
        return {address: version for (address, _), (is_serving, version) in results if is_serving}

    async def _close_except(self, addresses: Collection[str]) -> None:
        """Close the channels to all other addresses."""
        for address in self._channels.keys() - set(addresses):
            await self._channels.pop(address).close(None)


async def _check_health(channel: aio.Channel) -> tuple[bool, int | None]:
    request = api.HealthCheckRequest(service=RAFT)
    try:
        call: Any = HealthStub(channel).Check(request, timeout=_TIMEOUT_SECONDS)
        response, metadata = await call, dict(await call.trailing_metadata() or ())
    except aio.AioRpcError:
        return False, None
    version = int(metadata[VERSION]) if VERSION in metadata else None
    return response.status == ServingStatus.SERVING, version
