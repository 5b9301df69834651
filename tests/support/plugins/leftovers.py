"""Fail the run if it leaves processes behind, name the tests that started them, and kill them."""

import contextlib
import os
import re
import secrets
import time
import zlib
from typing import Final

import psutil
import pytest

from tests.fakes.running_node import is_alive
from tests.support.host.process_marks import get_mark, set_mark

EXIT_SECONDS = 10.0  # for processes that were already exiting
_TEST_BITS: Final = 32
# These serve all tests of a pytest process, and exit with it.
_HELPERS: Final = re.compile(
    r"tests\.support\.nodes\.fork_server|multiprocessing\.resource_tracker"
)


class Leftovers:
    """Marks processes with the run and the test. With xdist, only the controller checks them."""

    def __init__(self, config: pytest.Config) -> None:
        self._is_worker = hasattr(config, "workerinput")
        run = get_mark() >> _TEST_BITS if self._is_worker else 1 + secrets.randbits(30)
        self._run = run << _TEST_BITS
        self._tests = {self._run: "collection"}
        set_mark(self._run)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        mark = self._run | zlib.crc32(nodeid.encode())
        self._tests[mark] = nodeid
        set_mark(mark)

    @pytest.hookimpl(trylast=True)  # after xdist has stopped its workers
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._is_worker:
            return
        deadline = time.monotonic() + EXIT_SECONDS
        while (leftovers := self._find()) and time.monotonic() < deadline:
            time.sleep(0.1)
        for process, (test, command) in leftovers.items():
            with contextlib.suppress(psutil.Error):
                process.kill()
            cause = f"left process {process.pid} behind: {command}"
            report = pytest.TestReport(test, (test, None, test), {}, "failed", cause, "teardown")
            session.config.hook.pytest_runtest_logreport(report=report)
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def _find(self) -> dict[psutil.Process, tuple[str, str]]:
        """Return the test and the command line of each live process of this run."""
        leftovers = {}
        for pid in set(psutil.pids()) - {os.getpid()}:
            with contextlib.suppress(psutil.Error):
                if (test := self._tests.get(get_mark(pid))) and is_alive(pid):
                    process = psutil.Process(pid)
                    command = " ".join(process.cmdline()).strip()
                    if not (process.ppid() == os.getpid() and _HELPERS.search(command)):
                        leftovers[process] = test, command
        return leftovers
