"""Compare `supervisorctl` against a deployed supervisord.conf and against supervisord."""

import os
import statistics
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import click

from bench.supervisord.managers import (
    Manager,
    running_endpoint,
    running_supervisord,
    sleepers,
)

_SIZES: Final = (20, 200)
_CALLS_PER_ROUND: Final = 5
_SETTLE_SECONDS: Final = 3


def compare_endpoint(rounds: int) -> None:
    """Run both side by side, and alternate their commands."""
    for count in _SIZES:
        with running_endpoint() as own, running_supervisord() as plain:
            _compare((own, plain), count, rounds)
    click.echo(f"Load: {os.getloadavg()[0]:.1f}")


def _compare(managers: Sequence[Manager], count: int, rounds: int) -> None:
    def report(title: str, values: Iterable[float]) -> None:
        own, peer = values
        click.echo(
            f"{count} programs, {title}: {own:.3f}, supervisord {peer:.3f}: {own / peer:.2f}"
        )

    def status() -> list[float]:
        return [_seconds(manager.list_processes) for manager in managers]

    for manager in managers:
        manager.write(*sleepers(count))
    time.sleep(_SETTLE_SECONDS)
    elapsed, cpu = zip(*map(_update, managers), strict=True)
    report("update, s", elapsed)
    report("update, CPU s", cpu)
    time.sleep(_SETTLE_SECONDS)
    samples = [status() for _ in range(rounds * _CALLS_PER_ROUND)]
    report("status, s", map(statistics.median, zip(*samples, strict=True)))


def _update(manager: Manager) -> tuple[float, float]:
    before = manager.total_cpu_seconds()
    return _seconds(manager.apply), manager.total_cpu_seconds() - before


def _seconds(action: Callable[[], object]) -> float:
    begin = time.monotonic()
    action()
    return time.monotonic() - begin
