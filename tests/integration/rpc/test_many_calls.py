"""Tests for large numbers of concurrent calls."""

import asyncio
from functools import partial

import grpc

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc import handlers
from swarmd.rpc.channel import dial_control, dial_manager
from swarmd.rpc.limits import ConcurrencyLimit
from tests.integration.rpc.probe import CALLERS, get_root, run_server

CALLS = 2_000
LIMIT = 20


async def test_burst_of_calls_is_queued_and_served(remote, probe):
    async with dial_manager(remote, CALLERS["worker"]) as channel:
        await get_root(channel)
        calls = await asyncio.gather(*(get_root(channel, seconds=120) for _ in range(CALLS)))
    assert {b"x" * 100} == set(calls)
    assert CALLS + 1 == len(probe.callers)


async def test_concurrency_limit_rejects_users_but_not_nodes(server_factory, control, monkeypatch):
    monkeypatch.setattr(handlers, "ConcurrencyLimit", partial(ConcurrencyLimit, LIMIT))
    server = server_factory()
    server.listen_control(control)
    remote = f"127.0.0.1:{server.listen_remote('127.0.0.1:0')}"
    blocking_request = api.ListNodesRequest(filters=api.ListNodesRequest.Filters(names=["wait"]))
    async with (
        run_server(server),
        await dial_control(control) as user,
        dial_manager(remote, CALLERS["worker"]) as node,
    ):
        list_nodes = ControlStub(user).ListNodes
        calls = [asyncio.ensure_future(list_nodes(blocking_request)) for _ in range(LIMIT + 1)]
        (rejected,), _ = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        error = rejected.exception()
        assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "calls are already in progress" in error.details()
        assert b"x" * 100 == await get_root(node)
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        await list_nodes(api.ListNodesRequest())
