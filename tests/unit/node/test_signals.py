import asyncio
import itertools
import os
import signal

import pytest

from swarmd.node.signals import Request, RequestQueue, listen_for_signals, watch_supervisord

NUMBERS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@pytest.fixture
def handlers():
    """The process's own handlers, given back after the test."""
    before = {number: signal.getsignal(number) for number in NUMBERS}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("first", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("second", [signal.SIGINT, signal.SIGTERM])
async def test_the_first_signal_stops_and_the_second_kills(handlers, first, second):
    now = itertools.count()
    wishes = RequestQueue(lambda: next(now))
    with listen_for_signals(wishes):
        for number, wish in ((first, Request.STOP), (second, Request.KILL)):
            os.kill(os.getpid(), number)
            assert wish is await wishes.next()


async def test_a_signal_that_comes_twice_at_once_is_one_wish():
    """As `timeout` sends it: to the program, and to its group."""
    times = iter((0.0, 0.01, 0.02, 1.0))
    wishes = RequestQueue(lambda: next(times))
    for _ in range(4):
        wishes.stop()
    wishes.reload()
    assert [Request.STOP, Request.KILL, Request.RELOAD] == [await wishes.next() for _ in range(3)]


async def test_a_hang_up_reloads(handlers):
    wishes = RequestQueue()
    with listen_for_signals(wishes):
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGHUP)
            assert Request.RELOAD is await wishes.next()


async def test_a_signal_after_the_end_does_not_tear_the_last_words(handlers):
    with listen_for_signals(RequestQueue()):
        pass
    os.kill(os.getpid(), signal.SIGINT)


async def test_a_lost_supervisord_stops_and_never_kills():
    wishes = RequestQueue()
    wishes.stop()
    wishes.lose_supervisord()
    assert [Request.STOP, Request.STOP] == [await wishes.next() for _ in range(2)]


async def test_without_a_supervisord_nothing_is_watched():
    async with asyncio.timeout(60):
        await watch_supervisord(RequestQueue(), {})
