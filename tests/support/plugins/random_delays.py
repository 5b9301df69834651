"""Expose races by delaying the steps of tests and of their nodes at random.

A test is delayed between its statements. A forked node is delayed before event loop callbacks and
before jobs in thread pools. Each test derives its delays from the seed and its own ID. The kernel
still schedules the processes, so a seed makes a failure more likely to recur, but not certain.
"""

import os
import sys
import time
from collections.abc import Generator
from random import Random
from types import FrameType
from typing import Any

import pytest

from tests.support.host.delays import SEED_VARIABLE, STATEMENT, choose_delay


class RandomDelays:
    """The plugin."""

    def __init__(self, seed: int) -> None:
        self._seed = seed

    def pytest_report_header(self) -> str:
        return f"random delays: seed {self._seed}"

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_line(self.pytest_report_header())

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        os.environ[SEED_VARIABLE] = f"{self._seed} {item.nodeid}"

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, None, None]:
        rng, path = Random(os.environ[SEED_VARIABLE]), str(item.path)
        seen: set[int] = set()  # Each line is delayed only once, so that loops stay fast.

        def trace(frame: FrameType, event: str, _: object) -> Any:
            if event == "line" and frame.f_lineno not in seen:
                seen.add(frame.f_lineno)
                time.sleep(choose_delay(rng, *STATEMENT))
            return trace if frame.f_code.co_filename == path else None

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            return (yield)
        finally:
            sys.settrace(previous)
