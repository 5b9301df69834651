"""Tests for closing the channel to a former leader while a call is pending."""

import asyncio

import pytest
from grpc import aio

from swarmd.errors import UnavailableError
from workers.manager.membership.quorum.joining import announce


@pytest.fixture
async def pending_call():
    """Yield a channel to an unresponsive leader, and a task that is waiting for it."""
    clients = asyncio.Queue()
    server = await asyncio.start_server(lambda _, writer: clients.put_nowait(writer), "127.0.0.1")
    port = server.sockets[0].getsockname()[1]
    async with server, aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        task = asyncio.create_task(announce(channel, "10.0.0.1:4242"))
        client = await clients.get()
        yield channel, task
        client.close()


async def test_closed_channel_raises_unavailable_instead_of_cancelling(pending_call):
    channel, task = pending_call
    await channel.close(None)
    await asyncio.wait([task])
    assert not task.cancelled()
    assert isinstance(task.exception(), UnavailableError)


async def test_task_cancellation_propagates(pending_call):
    _, task = pending_call
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
