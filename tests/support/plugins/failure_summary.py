"""Append each failure and its cause to a file, which deploy/test prints last."""

import textwrap
from pathlib import Path
from typing import Final

import pytest

_MAX_LINES: Final = 8
_MAX_LINE_CHARS: Final = 300


class FailureSummary:
    """The plugin. It writes at once, so that the file is also useful if pytest is killed."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if not report.failed:
            return
        is_error = report.when in {"collect", "setup", "teardown"}
        heading = f"ERROR in {report.when} of" if is_error else "FAILED"
        if crash := getattr(report.longrepr, "reprcrash", None):
            lines = [*crash.message.splitlines()[:_MAX_LINES], f"at {crash.path}:{crash.lineno}"]
        else:
            lines = report.longreprtext.splitlines()[-_MAX_LINES:]
        cause = "\n".join(line[:_MAX_LINE_CHARS] for line in lines if line.strip())
        with self._path.open("a") as file:
            file.write(f"{heading} {report.nodeid}\n{textwrap.indent(cause, '    ')}\n")

    pytest_collectreport = pytest_runtest_logreport
