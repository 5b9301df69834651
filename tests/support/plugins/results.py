"""Append the outcome and the time of each test phase to a file, for the summary of deploy/test."""

import json
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import pytest


class CpuTimes:
    """Adds the CPU time of each test to its last report, in the process that runs the test."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._last = 0.0

    def pytest_runtest_logstart(self) -> None:
        self._last = self._clock()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any, Any]:
        report = yield
        if report.when == "teardown":  # until then, the test may have patched file access
            report.cpu_seconds = self._clock() - self._last
        return report


class Results:
    """Writes one line of JSON for each report."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("a", buffering=1)

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        record = {
            "test": report.nodeid,
            "outcome": report.outcome,
            "reason": report.longrepr[2] if isinstance(report.longrepr, tuple) else "",
            "wall": getattr(report, "duration", 0),
            "cpu": getattr(report, "cpu_seconds", 0),
        }
        self._file.write(f"{json.dumps(record)}\n")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self.pytest_runtest_logreport(report)

    def pytest_unconfigure(self) -> None:
        self._file.close()
