"""The file and the timers of a task's notification socket."""

import os
import socket
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from workers.agent.executors.supervisor.plugin import notify

SETTINGS = SimpleNamespace(notify=True, notify_timeout=0, watchdog=0)


def create(instance, settings=SETTINGS):
    return closing(notify.NotifySocket(settings, instance, lambda *_: True, print))


def test_unusable_runtime_directory_does_not_prevent_a_start(monkeypatch, tmp_path):
    monkeypatch.setattr(notify, "lasting_parents", lambda: [tmp_path / "missing"])
    with create("test") as receiver:
        assert Path(receiver.path).is_socket()


def test_sweep_keeps_the_sockets_of_other_supervisords():
    instance = f"test{os.getpid()}"
    with create(instance) as own, create(f"{instance}x") as other:
        notify.remove_sockets(instance)
        assert [False, True] == [Path(item.path).exists() for item in (own, other)]


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0)
    monkeypatch.setattr(notify, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def send(receiver, message):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.sendto(message.encode(), receiver.path)
    receiver.handle_read_event()


@pytest.mark.parametrize(("seconds", "deadline"), [(30, 35), (1, 10)])
def test_program_can_extend_its_timeout_but_not_shorten_it(clock, seconds, deadline):
    with create("test", SimpleNamespace(notify=True, notify_timeout=10, watchdog=0)) as receiver:
        clock.now = 5
        send(receiver, f"EXTEND_TIMEOUT_USEC={seconds * 1_000_000}")
        clock.now = deadline
        assert not receiver.has_timed_out()
        clock.now += 1
        assert receiver.has_timed_out()


@pytest.mark.parametrize(
    ("message", "remaining"), [("STATUS=busy", 6), ("READY=1", 10), ("WATCHDOG_USEC=2000000", 2)]
)
def test_watchdog_starts_again_at_readiness_and_with_a_new_period(clock, message, remaining):
    with create("test", SimpleNamespace(notify=True, notify_timeout=0, watchdog=10)) as receiver:
        clock.now = 4
        send(receiver, message)
        assert receiver.watchdog_remaining == remaining
