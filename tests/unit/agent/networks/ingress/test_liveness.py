"""A restarted peer monitor replaces the result of its previous run."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from tests.fakes.clock import FakeClock
from workers.agent.networks.ingress import liveness


@pytest.mark.parametrize(("replies", "down"), [(["10.0.0.3"], set()), ([], {"10.0.0.3"})])
async def test_first_full_result_is_always_reported(monkeypatch, replies, down):
    local, peer = (SimpleNamespace(address=f"10.0.0.{host}") for host in (2, 3))
    link, far_end = socket.socketpair()
    monkeypatch.setattr(liveness, "_open_socket", lambda _: link)
    monkeypatch.setattr(liveness, "_read_replies", lambda _: replies)
    monkeypatch.setattr(liveness, "mac", lambda _: "02:00:00:00:00:01")
    clock, reports = FakeClock(), []
    with far_end:
        task = asyncio.create_task(
            liveness.watch("sw0", local, lambda: [peer], reports.append, clock)
        )
        for _ in range(6):
            await clock.wait_sleepers()
            clock.advance(seconds=liveness.PROBE_INTERVAL)
        task.cancel()
        await asyncio.wait([task])
    assert [down] == reports
