"""Which managers are reachable: each is asked for the health of its part of the quorum.

An open port proves little: the kernel accepts connections for a process that hangs.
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
from workers.manager.apis.health import RAFT, VERSION, ServingStatus

_ANSWER_SECONDS: Final = 3.0  # for a handshake too, on a network that is slow and loses some
# A manager that comes back is seen soon: a connection from before a partition is dropped by then.
_SOON: Final = {
    **FAST_KEEPALIVE,
    "grpc.min_reconnect_backoff_ms": 4_000,  # the time for a connection, in fact
    "grpc.max_reconnect_backoff_ms": 1_000,
}


class HealthProber:
    """A connection to each manager that was asked, kept from one question to the next."""

    def __init__(self, own: Callable[[], NodeCertificates]) -> None:
        self._own = own
        self._shown: NodeCertificates | None = None
        self._channels: dict[str, aio.Channel] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._keep(())

    async def probe(self, addresses: Collection[str]) -> Mapping[str, int | None]:
        """The addresses where a manager answers in time that its part of the quorum serves.

        With each, the version that its copy of the store has; None of a manager that does not say.

        Raises CorruptStateError where our own certificate cannot be read.
        """
        certificates = await asyncio.to_thread(self._own)
        await self._keep(addresses if certificates == self._shown else ())
        self._shown = certificates
        for address in set(addresses) - self._channels.keys():
            self._channels[address] = dial_manager(address, certificates, _SOON)
        asked = [*self._channels.items()]
        answers = await asyncio.gather(*(_serves(channel) for _, channel in asked))
        found = zip(asked, answers, strict=True)
        return {one: version for (one, _), (serves, version) in found if serves}

    async def _keep(self, addresses: Collection[str]) -> None:
        """Close all others."""
        for address in self._channels.keys() - set(addresses):
            await self._channels.pop(address).close(None)


async def _serves(channel: aio.Channel) -> tuple[bool, int | None]:
    request = api.HealthCheckRequest(service=RAFT)
    try:
        call: Any = HealthStub(channel).Check(request, timeout=_ANSWER_SECONDS)
        answer, told = await call, dict(await call.trailing_metadata() or ())
    except aio.AioRpcError:
        return False, None
    version = int(told[VERSION]) if VERSION in told else None
    return answer.status == ServingStatus.SERVING, version
