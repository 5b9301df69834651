"""Signal handling in the parent process."""

import asyncio
import itertools
import os
import signal

import pytest

from swarmd.node.signals import Request, RequestQueue

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1)


@pytest.fixture
def handlers():
    """Restore the signal handlers after the test."""
    before = {number: signal.getsignal(number) for number in SIGNALS}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("first", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("second", [signal.SIGINT, signal.SIGTERM])
async def test_first_signal_stops_and_second_kills(handlers, first, second):
    now = itertools.count()
    requests = RequestQueue(lambda: next(now))
    with requests.listen_for_signals():
        for number, expected in ((first, Request.STOP), (second, Request.KILL)):
            os.kill(os.getpid(), number)
            assert expected is await requests.next()


async def test_signals_in_quick_succession_count_once():
    """`timeout` signals both the process and its group."""
    times = iter((0.0, 0.01, 0.02, 1.0))
    requests = RequestQueue(lambda: next(times))
    for _ in range(4):
        requests.stop()
    requests.reload()
    assert [Request.STOP, Request.KILL, Request.RELOAD] == [await requests.next() for _ in range(3)]


async def test_sighup_reloads(handlers):
    requests = RequestQueue()
    with requests.listen_for_signals():
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGHUP)
            assert Request.RELOAD is await requests.next()


async def test_sigint_is_ignored_during_final_shutdown(handlers):
    with RequestQueue().listen_for_signals():
        pass
    os.kill(os.getpid(), signal.SIGINT)


async def test_supervisord_exit_never_escalates_to_kill():
    requests = RequestQueue()
    requests.stop()
    requests.lose_supervisord()
    assert [Request.STOP, Request.STOP] == [await requests.next() for _ in range(2)]


async def test_watch_returns_without_a_supervisord():
    async with asyncio.timeout(60):
        await RequestQueue().watch_supervisord({})
