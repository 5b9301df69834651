"""A client ends its stream while the server writes: nobody's mistake, so nothing in the log."""

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import Any

from swarmd import api
from swarmd.api.protos.watch_pb2_grpc import WatchServicer, WatchStub
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.wakeups import batch_grpc_events
from tests.integration.rpc.probe import CALLERS, make_probe_server, run_server


class Talkative(WatchServicer):
    """Says more than any client has read when it goes."""

    def __init__(self) -> None:
        self.left = 0

    async def Watch(self, request: Any, context: Any) -> AsyncIterator[Any]:  # noqa: N802
        try:
            while True:
                yield api.WatchMessage(events=[api.WatchMessage.Event()] * 100)
        finally:
            self.left += 1


async def test_readers_that_leave_a_talkative_stream_write_nothing_into_the_log(
    caplog: Any,
) -> None:
    batch_grpc_events(asyncio.get_running_loop())  # as managers do
    talkative = Talkative()
    server = make_probe_server(talkative)
    port = server.listen_remote("127.0.0.1:0")
    async with run_server(server):
        for _ in range(20):
            async with dial_manager(f"127.0.0.1:{port}", CALLERS["manager"]) as channel:
                call = WatchStub(channel).Watch(api.WatchRequest())
                for _ in range(300):
                    await call.read()
        async with asyncio.timeout(60):
            while talkative.left < 20:  # noqa: ASYNC110 - the server says nothing of it
                await asyncio.sleep(0.01)
    assert [] == [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]
