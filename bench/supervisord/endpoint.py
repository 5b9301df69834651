"""Compare `supervisorctl` against a deployed supervisord.conf and against supervisord."""

import os
import statistics
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import click
import psutil

from bench.supervisord.managers import (
    SLEEP,
    Manager,
    Program,
    running_endpoint,
    running_supervisord,
)

_SIZES: Final = (20, 200)
_CALLS_PER_ROUND: Final = 5
_IDLE_SECONDS: Final = 70
_POLL_SECONDS: Final = 15


def compare_endpoint(rounds: int) -> None:
    """Run both side by side, and alternate their commands."""
    for count in _SIZES:
        with running_endpoint() as own, running_supervisord() as plain:
            _compare((own, plain), count, rounds)
    click.echo(f"Target for status: 1.25. Load: {os.getloadavg()[0]:.1f}")


def _compare(managers: Sequence[Manager], count: int, rounds: int) -> None:
    def report(title: str, values: Iterable[float]) -> None:
        own, peer = values
        click.echo(
            f"{count} programs, {title}: {own:.3f}, supervisord {peer:.3f}: {own / peer:.2f}"
        )

    def status() -> list[float]:
        return [_seconds(manager.list_processes) for manager in managers]

    programs = [Program(f"app{number}", f"exec {SLEEP}") for number in range(count)]
    for manager in managers:
        manager.write(*programs)
    report("update, s", (_seconds(manager.apply) for manager in managers))
    restarts = (partial(manager.control, "restart", programs[0]) for manager in managers)
    report("restart of one, s", map(_seconds, restarts))
    time.sleep(_IDLE_SECONDS)
    report("status after idling, s", status())
    samples = [status() for _ in range(rounds * _CALLS_PER_ROUND)]
    report("status, s", map(statistics.median, zip(*samples, strict=True)))
    daemons = [psutil.Process(*manager.pids()) for manager in managers]
    report("PSS, MiB", (daemon.memory_full_info().pss / 2**20 for daemon in daemons))
    for _ in range(rounds):
        time.sleep(_POLL_SECONDS)
        status()
    report("PSS after polling, MiB", (daemon.memory_full_info().pss / 2**20 for daemon in daemons))


def _seconds(action: Callable[[], object]) -> float:
    begin = time.monotonic()
    action()
    return time.monotonic() - begin
