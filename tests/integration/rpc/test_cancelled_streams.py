"""Tests for clients that disconnect while the server is streaming."""

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import Any

from swarmd import api
from swarmd.api.protos.watch_pb2_grpc import WatchServicer, WatchStub
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.wakeups import batch_grpc_events
from tests.integration.rpc.probe import CALLERS, make_probe_server, run_server


class EndlessWatch(WatchServicer):
    """A servicer that streams messages until it is cancelled."""

    def __init__(self) -> None:
        self.finished = 0

    async def Watch(self, request: Any, context: Any) -> AsyncIterator[Any]:  # noqa: N802
        try:
            while True:
                yield api.WatchMessage(events=[api.WatchMessage.Event()] * 100)
        finally:
            self.finished += 1


async def test_client_disconnect_logs_no_warning(
    caplog: Any,
) -> None:
    batch_grpc_events(asyncio.get_running_loop())  # as managers do
    servicer = EndlessWatch()
    server = make_probe_server(servicer)
    port = server.listen_remote("127.0.0.1:0")
    async with run_server(server):
        for _ in range(20):
            async with dial_manager(f"127.0.0.1:{port}", CALLERS["manager"]) as channel:
                call = WatchStub(channel).Watch(api.WatchRequest())
                for _ in range(300):
                    await call.read()
        async with asyncio.timeout(60):
            while servicer.finished < 20:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0.01)
    assert [] == [
        record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING
    ]
