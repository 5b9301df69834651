"""The limit on relayed IPv6 connections. tests/integration/mesh relays real ones."""

import asyncio
import resource

import pytest

from tests.fakes.clock import FakeClock
from tests.support.faults.descriptors import limit_descriptors
from workers.agent.networks.ingress.ipv6_proxy import IPv6Proxy


@pytest.mark.parametrize(("open_files", "limit"), [(1024, 256), (16400, 4096)])
async def test_connections_are_limited(open_files, limit):
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < open_files:
        pytest.skip("the hard limit on open files is too low")
    with limit_descriptors(open_files):
        proxy = IPv6Proxy(FakeClock())
    proxy._ports, closed = {("tcp", 80)}, asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for _ in range(limit - 1):
            proxy._start_flow(group, closed.wait())
        assert proxy._accepts("tcp", 80)
        proxy._start_flow(group, closed.wait())
        assert not proxy._accepts("tcp", 80)
        closed.set()
    assert proxy._accepts("tcp", 80)
