"""Runs many seeds, optionally in parallel, up to a count or a time limit."""

import time
from collections import Counter, deque
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count, islice
from multiprocessing import get_context
from typing import Final

from swarmd.launcher import import_packages
from workers.simulation.checker import Transition, Violation
from workers.simulation.coverage import Coverage
from workers.simulation.scenario import Plan, Scenario

_BATCH_SIZE: Final = 10
_MAX_VIOLATIONS: Final = 20


@dataclass(slots=True)
class Summary:
    """The combined results of several seeds."""

    seeds: int = 0
    violations: list[tuple[int, Violation]] = field(default_factory=list)
    simulated_seconds: float = 0.0
    real_seconds: float = 0.0
    calls: int = 0
    commits: int = 0
    manager_starts: int = 0
    breaker_openings: int = 0
    transitions: Counter[Transition] = field(default_factory=Counter)
    checks: Coverage = field(default_factory=Counter)

    def add(self, other: "Summary") -> None:
        self.seeds += other.seeds
        self.violations += other.violations
        self.simulated_seconds += other.simulated_seconds
        self.calls += other.calls
        self.commits += other.commits
        self.manager_starts += other.manager_starts
        self.breaker_openings += other.breaker_openings
        self.transitions += other.transitions
        self.checks += other.checks

    @property
    def reached_violation_limit(self) -> bool:
        """Whether enough violations were found to stop early."""
        return len(self.violations) >= _MAX_VIOLATIONS


def run_batch(seeds: range, plan: Plan) -> Summary:
    """Run the seeds in the current process."""
    summary = Summary()
    for seed in seeds:
        outcome = Scenario(seed, plan).run()
        summary.seeds += 1
        if outcome.violation is not None:
            summary.violations.append((seed, outcome.violation))
        summary.simulated_seconds += outcome.simulated_seconds
        summary.calls += outcome.calls
        summary.commits += outcome.commits
        summary.manager_starts += outcome.manager_starts
        summary.breaker_openings += outcome.breaker_openings
        summary.transitions += outcome.transitions
        summary.checks += outcome.checks
    return summary


def run_many(
    plan: Plan,
    *,
    first: int = 0,
    seeds: int | None = None,
    real_seconds: float | None = None,
    jobs: int = 1,
) -> Iterator[Summary]:
    """Run seeds starting at `first`, and yield a summary as each batch finishes.

    Stops after `seeds` seeds, after `real_seconds`, or when the violation limit is reached.
    """
    deadline = None if real_seconds is None else time.monotonic() + real_seconds
    batches = _batches(first, seeds)
    total = Summary()
    with ExitStack() as stack:
        pool = stack.enter_context(_pool(jobs)) if jobs > 1 else None
        running: deque[Future[Summary]] = deque()
        while True:
            should_stop = total.reached_violation_limit or (
                deadline is not None and time.monotonic() >= deadline
            )
            if pool is None:
                batch = None if should_stop else next(batches, None)
                if batch is None:
                    return
                finished = [run_batch(batch, plan)]
            else:
                capacity = 0 if should_stop else 2 * jobs - len(running)
                running += [
                    pool.submit(run_batch, batch, plan) for batch in islice(batches, capacity)
                ]
                if not running:
                    return
                completed, _ = wait(running, return_when=FIRST_COMPLETED)
                running = deque(future for future in running if future not in completed)
                finished = [future.result() for future in completed]
            for summary in finished:
                total.add(summary)
                yield summary


def _pool(jobs: int) -> ProcessPoolExecutor:
    # gRPC is not fork-safe.
    return ProcessPoolExecutor(jobs, mp_context=get_context("spawn"), initializer=import_packages)


def _batches(first: int, seeds: int | None) -> Iterator[range]:
    end = None if seeds is None else first + seeds
    for start in count(first, _BATCH_SIZE):
        if end is not None and start >= end:
            return
        yield range(start, start + _BATCH_SIZE if end is None else min(start + _BATCH_SIZE, end))
