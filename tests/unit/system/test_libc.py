"""System call wrappers."""

import fcntl
import os
import select
import signal
import subprocess

import pytest

from swarmd.system import libc


def test_pidfd_signals_a_process_and_reports_its_exit():
    with subprocess.Popen(["sleep", "60"]) as process:
        pidfd = libc.pidfd_open(process.pid)
        assert select.select([pidfd], [], [], 0)[0] == []
        libc.pidfd_send_signal(pidfd, signal.SIGKILL)
        assert select.select([pidfd], [], [], 60)[0] == [pidfd]
        os.close(pidfd)
    assert process.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        libc.pidfd_open(process.pid)


def test_memfd_is_not_inherited_by_child_processes():
    with os.fdopen(libc.memfd_create("test"), "w+b", buffering=0) as file:
        file.write(b"key")
        assert os.pread(file.fileno(), 10, 0) == b"key"
        assert not os.get_inheritable(file.fileno())


@pytest.mark.parametrize("system_call", [libc._SYS_CLOSE_RANGE, -1], ids=["new", "old kernel"])
def test_closerange_excludes_the_end(monkeypatch, system_call):
    monkeypatch.setattr(libc, "_SYS_CLOSE_RANGE", system_call)
    with open(os.devnull) as file:  # noqa: PTH123
        first, end = (fcntl.fcntl(file, fcntl.F_DUPFD, 900) for _ in range(2))
    libc.closerange(first, end)
    libc.closerange(end, end)
    os.close(end)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.close(first)
