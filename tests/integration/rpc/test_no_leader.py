"""Tests for calls that need a leader while none is elected."""

import random
from pathlib import Path
from typing import Any

import pytest
from grpc import StatusCode, aio

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlServicer, ControlStub
from swarmd.errors import NotLeaderError, UnavailableError
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.channel import dial_control
from swarmd.rpc.server import make_server
from tests.fakes.clock import FakeClock
from tests.integration.rpc.probe import SERVER_CERTIFICATES, run_server

pytestmark = pytest.mark.timeout(60)


class DeposedLeader(ControlServicer):
    """A servicer and `Leader` that claims leadership but fails each call with NotLeaderError."""

    def __init__(self, clock: FakeClock) -> None:
        self.tried_at: list[float] = []
        self._clock = clock

    is_local = True

    async def ListConfigs(self, request: Any, context: Any) -> api.ListConfigsResponse:  # noqa: N802
        self.tried_at.append(self._clock.monotonic())
        raise NotLeaderError

    async def find(self, *, timeout_seconds: float, forwarded: bool) -> None:
        raise UnavailableError(f"no quorum ({timeout_seconds=}, {forwarded=})")

    async def pause(self) -> None:
        self._clock.advance(seconds=3.0)


async def test_call_is_retried_until_leader_timeout(directory: Path):
    clock = FakeClock()
    deposed = DeposedLeader(clock)
    server = make_server(
        [deposed],
        Authorizer(SERVER_CERTIFICATES.identity),
        certificates=SERVER_CERTIFICATES,
        clock=clock,
        rng=random.Random(1),
        leader=deposed,  # type: ignore[arg-type]
    )
    server.listen_control(directory / "c.sock")
    async with run_server(server), await dial_control(directory / "c.sock") as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await ControlStub(channel).ListConfigs(api.ListConfigsRequest())
    assert StatusCode.UNAVAILABLE == caught.value.code()
    assert "no quorum (timeout_seconds=0.0, forwarded=False)" == caught.value.details()
    assert [0.0, 3.0, 6.0, 9.0] == deposed.tried_at
