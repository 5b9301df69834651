"""Tests for batching concurrent requests to supervisord."""

import asyncio
import gc

import pytest

from workers.agent.executors.errors import GoneError, TemporaryError
from workers.agent.executors.supervisor.rpc import UnreachableError, _Batch


class Supervisord:
    """A fake that responds once `unblocked` is set, and fails IDs that start with "x"."""

    def __init__(self) -> None:
        self.calls: list[list[str]] = []
        self.unblocked = asyncio.Event()
        self.fails = False

    async def send(self, ids: list[str]) -> dict[str, str]:
        self.calls.append(ids)
        await self.unblocked.wait()
        if self.fails:
            raise UnreachableError("connection refused")
        return {task_id: task_id for task_id in ids if task_id.startswith("x")}


@pytest.fixture
def supervisord() -> Supervisord:
    return Supervisord()


async def submit(batch: _Batch, *ids: str) -> list[asyncio.Task[None]]:
    requests = [asyncio.create_task(batch.submit(task_id)) for task_id in ids]
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    return requests


async def test_requests_during_a_call_are_batched(supervisord: Supervisord) -> None:
    batch = _Batch(supervisord.send)
    requests = await submit(batch, "a") + await submit(batch, "b", "c", "d")
    supervisord.unblocked.set()
    await asyncio.gather(*requests)
    assert [["a"], ["b", "c", "d"]] == supervisord.calls


async def test_item_failure_affects_only_its_caller(supervisord: Supervisord) -> None:
    supervisord.unblocked.set()
    results = await asyncio.gather(
        *await submit(_Batch(supervisord.send), "a", "x", "b"), return_exceptions=True
    )
    assert [None, GoneError, None] == [result and type(result) for result in results]


async def test_call_failure_affects_the_whole_batch(supervisord: Supervisord) -> None:
    supervisord.fails = True
    supervisord.unblocked.set()
    for request in await submit(_Batch(supervisord.send), "a", "b"):
        with pytest.raises(TemporaryError):
            await request


@pytest.mark.parametrize("cancelled", [0, 1], ids=["sending", "queued"])
async def test_cancelled_request_is_not_sent_later(supervisord, cancelled) -> None:
    """By then, a local restart may have given the task's ID to another process."""
    batch = _Batch(supervisord.send)
    requests = await submit(batch, "a", "b")
    requests[cancelled].cancel()
    supervisord.unblocked.set()
    await asyncio.gather(*requests, return_exceptions=True)
    await batch.submit("c")
    assert ([["a"], ["c"]] if cancelled else [["a"], ["b"], ["c"]]) == supervisord.calls


async def test_other_requests_are_resent_if_their_sender_is_cancelled(supervisord) -> None:
    batch = _Batch(supervisord.send)
    *senders, last = await submit(batch, "a", "b", "c")
    for sender in senders:
        sender.cancel()
        await submit(batch)
    supervisord.unblocked.set()
    await last
    assert [["a"], ["b", "c"], ["c"]] == supervisord.calls


async def test_failure_of_a_cancelled_request_is_not_logged(supervisord, caplog) -> None:
    batch = _Batch(supervisord.send)
    requests = await submit(batch, "x", "b")
    requests[0].cancel()
    supervisord.unblocked.set()
    await asyncio.gather(*requests, return_exceptions=True)
    requests.clear()
    await asyncio.sleep(0)  # release the event loop's reference to the result
    gc.collect()
    assert "never retrieved" not in caplog.text


async def test_batch_size_is_bounded(supervisord: Supervisord) -> None:
    supervisord.unblocked.set()
    await asyncio.gather(*await submit(_Batch(supervisord.send), *map(str, range(1000))))
    assert 1000 == sum(len(call) for call in supervisord.calls)
    assert 200 >= max(len(call) for call in supervisord.calls)
