"""Tests for retrying updates that race with other writes."""

import grpc
import pytest
from grpc import aio

from swarmd import api
from swarmd.errors import OutOfSequenceError
from swarmd.rpc.updates import send_update


class FakeStore:
    """A store whose node is modified just before each of the first `writes` updates."""

    def __init__(self, writes: int, *, relabelled: bool = False) -> None:
        self.node = api.Node()
        self.node.meta.version.index = 1
        self.writes = writes
        self.relabelled = relabelled

    async def send(self, version: api.Version) -> str:
        if self.writes:
            self.writes -= 1
            self.node.meta.version.index += 1
            if self.relabelled:
                self.node.spec.annotations.labels["zone"] = "a"
        if version != self.node.meta.version:
            metadata = aio.Metadata()
            details = str(OutOfSequenceError())
            raise aio.AioRpcError(grpc.StatusCode.UNKNOWN, metadata, metadata, details=details)
        return "done"

    async def read(self) -> api.Node:
        return self.node


async def test_update_is_retried_after_status_writes():
    store = FakeStore(writes=3)
    assert "done" == await send_update(store.send, store.read, api.Version(index=1), api.NodeSpec())


async def test_concurrent_spec_change_is_a_conflict():
    store = FakeStore(writes=1, relabelled=True)
    with pytest.raises(aio.AioRpcError):
        await send_update(store.send, store.read, api.Version(index=1), api.NodeSpec())
