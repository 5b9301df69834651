"""More calls at once than the manager's loop can take up at once."""

import asyncio
from functools import partial

import grpc

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc import handlers
from swarmd.rpc.channel import dial_control, dial_manager
from swarmd.rpc.limits import ConcurrencyLimit
from tests.integration.rpc.probe import CALLERS, get_root, run_server

MANY = 2_000
FEW = 20


async def test_calls_wait_their_turn_and_none_is_cancelled(remote, probe):
    async with dial_manager(remote, CALLERS["worker"]) as channel:
        await get_root(channel)
        calls = await asyncio.gather(*(get_root(channel, seconds=120) for _ in range(MANY)))
    assert {b"x" * 100} == set(calls)
    assert MANY + 1 == len(probe.callers)


async def test_past_a_limit_new_work_is_refused_and_nodes_are_answered(make, control, monkeypatch):
    monkeypatch.setattr(handlers, "ConcurrencyLimit", partial(ConcurrencyLimit, FEW))
    server = make()
    server.listen_control(control)
    remote = f"127.0.0.1:{server.listen_remote('127.0.0.1:0')}"
    waiting = api.ListNodesRequest(filters=api.ListNodesRequest.Filters(names=["for ever"]))
    async with (
        run_server(server),
        await dial_control(control) as people,
        dial_manager(remote, CALLERS["worker"]) as node,
    ):
        ask = ControlStub(people).ListNodes
        asked = [asyncio.ensure_future(ask(waiting)) for _ in range(FEW + 1)]
        (refused,), _ = await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
        refusal = refused.exception()
        assert refusal.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "make fewer at once" in refusal.details()
        assert b"x" * 100 == await get_root(node)
        for one in asked:
            one.cancel()
        await asyncio.wait(asked)
        await ask(api.ListNodesRequest())
