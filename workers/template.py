"""python -m workers.template: imports what workers need, once, and is copied for each of them.

swarmd/supervision/template.py tells it what to do. gRPC does not survive a fork once it is in use;
to import it is not to use it. So this process imports, and no more: it has one thread, serves
nobody and calls nobody. Where it cannot do its work it ends, and the worker is executed instead.
"""

import ctypes
import fcntl
import gc
import importlib
import json
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from swarmd.ipc.environment import TEMPLATE_FD

_LONGEST_REQUEST: Final = 1 << 20
_MOST_DESCRIPTORS: Final = 64
_SET_PDEATHSIG: Final = 1  # of prctl(2)
_ARGV: Final = (
    45  # proc(5)'s field 48, counted from behind the name: where that begins; 49: its end
)
ENVIRONMENT: Final = 47  # 50 and 51


def serve(parent: socket.socket) -> None:
    """Import for the parent, and fork for it, until it is gone."""
    while True:
        line, descriptors, _, _ = socket.recv_fds(parent, _LONGEST_REQUEST, _MOST_DESCRIPTORS)
        if not line:
            return
        request = json.loads(line)
        try:
            main = importlib.import_module(f"{request['module']}.__main__").main
        except Exception:  # noqa: BLE001  executed, the worker itself fails with it
            return
        if not descriptors:
            parent.send(b"{}")
        elif pid := fork_orphan():
            for one in descriptors:
                os.close(one)
            parent.send(json.dumps({"pid": pid}).encode())
        else:
            parent.close()
            _be(request, descriptors, main)


def fork_orphan() -> int:
    """The id of the new process, and 0 in it. Its parent is gone when this returns."""
    if len(list(Path("/proc/self/task").iterdir())) > 1:
        sys.exit("workers.template: what it imported has started a thread")
    gc.freeze()  # a page that nobody writes to stays shared
    read, write = os.pipe()
    between = os.fork()
    if not between:
        pid = os.fork()
        if pid:
            os.write(write, str(pid).encode())
            os._exit(0)
    os.close(write)
    pid = int(os.read(read, 20)) if between else 0
    os.close(read)
    if between:
        os.waitpid(between, 0)
    return pid


def _be(
    request: Mapping[str, Any],
    descriptors: Sequence[int],
    main: Callable[[Any], Awaitable[None]],
) -> NoReturn:
    """Be that worker, as if it had been executed."""
    os.setsid()
    os.environ.clear()
    os.environ.update(request["environment"])
    _place(descriptors, request["descriptors"])
    set_process_title(sys.executable, "-P", "-m", request["module"])
    gc.enable()
    from workers.program import run_worker  # noqa: PLC0415  it is imported long since

    run_worker(request["module"].rpartition(".")[2], main)


def _place(descriptors: Sequence[int], numbers: Sequence[int]) -> None:
    """Give each the number by which the environment calls it."""
    above = [fcntl.fcntl(one, fcntl.F_DUPFD, max(numbers) + 1) for one in descriptors]
    for one in descriptors:
        os.close(one)
    for one, number in zip(above, numbers, strict=True):
        os.dup2(one, number)
        os.close(one)


def set_process_title(*command: str) -> None:
    """Have `ps` show what would have been executed: it reads that where our own words lie."""
    overwrite_strings(_ARGV, command)


def overwrite_strings(place: int, words: Sequence[str]) -> None:
    """Put these where /proc has this process's own, if they fit."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    begin, end = int(fields[place]), int(fields[place + 1])
    shown = b"".join(os.fsencode(one) + b"\0" for one in words)
    if len(shown) <= end - begin:
        ctypes.memmove(begin, shown.ljust(end - begin, b"\0"), end - begin)


def exit_with_parent() -> None:
    """Be killed once the parent is gone, however it ended."""
    ctypes.CDLL(None).prctl(_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


if __name__ == "__main__":
    exit_with_parent()  # also while it imports
    gc.disable()
    importlib.import_module("workers.agent.__main__")  # every node has one: do not wait to be told
    serve(socket.socket(fileno=int(os.environ.pop(TEMPLATE_FD))))
