"""Waiting for several services at once."""

import asyncio
import contextlib

from swarmd import api
from swarmd.api.releases.verdicts import Progress, Verdict
from swarmd.ctl.swarmkit import converge


async def test_waiter_stops_if_it_is_cancelled_just_as_its_service_changes(monkeypatch):
    changed, polled = asyncio.Event(), asyncio.Event()
    verdicts = iter([Verdict.WAITING, Verdict.CONVERGED])

    async def poll(_waiter):
        polled.set()
        return api.Service(), Progress(next(verdicts), 0, 1, is_final=True)

    monkeypatch.setattr(converge, "watch_changes", lambda *_: contextlib.nullcontext(changed))
    monkeypatch.setattr(converge._ServiceWaiter, "_poll", poll)
    display = converge.ProgressDisplay(quiet=True)
    waiter = converge._ServiceWaiter(None, "web", display, is_rollback=False, failed_slots=None)
    task = asyncio.create_task(waiter.run())
    await polled.wait()
    changed.set()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
