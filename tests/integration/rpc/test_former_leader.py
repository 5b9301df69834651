"""A manager closes its channel to a former leader while a call of its own waits there."""

import asyncio

import pytest
from grpc import aio

from swarmd.errors import UnavailableError
from workers.manager.quorum.joining import announce


@pytest.fixture
async def waiting():
    """A channel to a leader that does not answer, and a task that announces an address there."""
    clients = asyncio.Queue()
    server = await asyncio.start_server(lambda _, writer: clients.put_nowait(writer), "127.0.0.1")
    port = server.sockets[0].getsockname()[1]
    async with server, aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        task = asyncio.create_task(announce(channel, "10.0.0.1:4242"))
        client = await clients.get()
        yield channel, task
        client.close()


async def test_the_call_fails_and_its_task_lives_to_try_again(waiting):
    channel, task = waiting
    await channel.close(None)
    await asyncio.wait([task])
    assert not task.cancelled()
    assert isinstance(task.exception(), UnavailableError)


async def test_a_task_that_is_cancelled_itself_ends(waiting):
    _, task = waiting
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
