"""Compare the cost of one change on a node with 200 programs and on one with 2,000."""

import os
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import click

from bench.supervisord.managers import (
    Manager,
    command_cpu_seconds,
    cpu_seconds,
    describe,
    running_endpoint,
    running_supervisord,
    running_swarmd,
    sleepers,
)

_SIZES: Final = (200, 2_000)
_CONCURRENCY: Final = 10
_SETTLE_SECONDS: Final = 15
_REPORT_SECONDS: Final = 1.5  # The agent reports its status up to a second after a change.

Costs = dict[str, float]
"""CPU seconds by process."""


def compare_growth(rounds: int) -> None:
    small, large = (dict(_measure(count, rounds)) for count in _SIZES)
    for case, costs in small.items():
        rows = {name: (seconds, large[case].get(name, 0.0)) for name, seconds in costs.items()}
        rows["total"] = sum(costs.values()), sum(large[case].values())
        click.echo(f"{case}: CPU time with {_SIZES[0]} and {_SIZES[1]}")
        for name, (first, second) in rows.items():
            click.echo(f"{first * 1000:9.1f} ms {second * 1000:9.1f} ms  {name}")
    click.echo(f"Load: {os.getloadavg()[0]:.1f}")


def _measure(count: int, rounds: int) -> Iterator[tuple[str, Costs]]:
    programs = sleepers(count)

    def restart(manager: Manager) -> Costs:
        time.sleep(_SETTLE_SECONDS)
        samples = [
            _costs(manager, partial(manager.control, "restart", program))
            for program in programs[:rounds]
        ]
        return {name: statistics.median(item[name] for item in samples) for name in samples[-1]}

    with running_endpoint(*programs) as endpoint:
        yield "supervisorctl restart", restart(endpoint)
    for name, running in (("swarmd restart", running_swarmd), ("supervisord", running_supervisord)):
        with running() as manager:
            manager.write(*programs)
            manager.apply()
            yield name, restart(manager)
    with running_swarmd() as node:
        command = ["service", "create", "--mode=replicated-job", f"--replicas={count}"]
        command += [f"--max-concurrent={_CONCURRENCY}", "--name=job", "host", "true"]
        costs = _costs(node, partial(node.ctl, *command))
        yield "completion of a job", {name: seconds / count for name, seconds in costs.items()}


def _costs(manager: Manager, action: Callable[[], object]) -> Costs:
    names = {pid: describe(pid) for pid in manager.pids()}

    def read() -> Costs:
        daemons = {name: cpu_seconds([pid]) for pid, name in names.items()}
        return daemons | {"command": command_cpu_seconds()}

    before = read()
    action()
    time.sleep(_REPORT_SECONDS)
    return {name: max(0.0, seconds - before[name]) for name, seconds in read().items()}
