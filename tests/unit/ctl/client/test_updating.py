"""A change that meets the manager's own writes goes through; one that meets another's does not."""

import grpc
import pytest
from grpc import aio

from swarmd import api
from swarmd.ctl.client.updating import send_update
from swarmd.errors import OutOfSequenceError


class Store:
    """A node whose version moves on a few times before an update arrives."""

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
            nothing = aio.Metadata()
            sentence = str(OutOfSequenceError())
            raise aio.AioRpcError(grpc.StatusCode.UNKNOWN, nothing, nothing, details=sentence)
        return "done"

    async def read(self) -> api.Node:
        return self.node


async def test_writes_of_the_status_are_no_conflict():
    store = Store(writes=3)
    assert "done" == await send_update(store.send, store.read, api.Version(index=1), api.NodeSpec())


async def test_another_change_of_the_spec_is_one():
    store = Store(writes=1, relabelled=True)
    with pytest.raises(aio.AioRpcError):
        await send_update(store.send, store.read, api.Version(index=1), api.NodeSpec())
