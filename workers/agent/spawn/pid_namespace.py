"""Fork the processes of a sandbox into its PID namespace.

The task is not PID 1, which would ignore most signals. It is PID 2, and still a direct child of
supervisord, so no wrapper has to forward its signals or exit code.

PID 1 is `cat`, the smallest program that every host has. It ignores SIGCHLD, so the kernel reaps
orphans, and it reads a pipe from supervisord. When supervisord closes the pipe or dies, `cat` exits
and the kernel kills the rest of the namespace.
"""

import os
import signal
from collections.abc import Callable
from typing import NoReturn

from swarmd.system.libc import LIBC, check, closerange
from swarmd.system.sandbox import namespaces


def fork_into_new(fork: Callable[[], int], init_pipe: int) -> int:
    """Like `fork`, in a new namespace that lasts until the other end of `init_pipe` is closed."""

    def create() -> None:
        namespaces.create(namespaces.PID)
        if fork() == 0:
            _run_init(init_pipe)

    return _fork_after(create, fork)


def fork_beside(pid: int) -> int:
    """Like `os.fork`, in the namespace of a running task."""
    return _fork_after(lambda: namespaces.enter(pid, namespaces.PID), os.fork)


def _fork_after(select_namespace: Callable[[], None], fork: Callable[[], int]) -> int:
    original, child = os.open("/proc/self/ns/pid", os.O_RDONLY), -1
    try:
        select_namespace()
        child = fork()
    finally:
        result = LIBC.setns(original, namespaces.PID) if child else 0
        os.close(original)
        check(result)
    return child


def _run_init(pipe: int) -> NoReturn:
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        os.setsid()
        os.dup2(pipe, 0)
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, 1)
        os.dup2(devnull, 2)
        closerange(3, 1 << 20)
        # Ubuntu's default is uutils, which needs several times the memory of GNU's program.
        program = "/bin/gnucat" if os.access("/bin/gnucat", os.X_OK) else "/bin/cat"
        os.execve(program, ["swarmd-sandbox/cat"], {})  # noqa: S606 - a fixed command
    finally:
        os._exit(1)
