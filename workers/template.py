"""The template process: a fork server that imports the subprocesses' common modules once.

Its client is swarmd/supervision/template.py. gRPC cannot be forked once it is in use, so this
process only imports modules: it has a single thread and makes no gRPC calls. On any error it exits,
and the parent executes the subprocess instead.
"""

import ctypes
import fcntl
import gc
import importlib
import json
import os
import socket
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from swarmd.ipc.environment import TEMPLATE_FD
from swarmd.system.libc import kill_on_parent_exit
from swarmd.system.processes import proc_stat

# Through these, the template imports most of what both the agent and the manager use. A module that
# only one of them uses would also take memory in the other.
COMMON_MODULES: Final = (
    "sqlite3",
    "swarmd.rules.networking.domains",
    "swarmd.rules.replicas.messages",
    "swarmd.rules.replicas.overlap",
    "swarmd.rules.templates.container",
    "swarmd.features.artifacts.incoming",
    "swarmd.features.csi.driver",
    "swarmd.rpc.channel",
    "swarmd.rpc.task_stats",
    "workers.common.program",
)
_MAX_REQUEST_BYTES: Final = 1 << 20
_MAX_DESCRIPTORS: Final = 64
# Indexes into /proc/self/stat, counted from the field after the command name.
_ARGV: Final = 45  # arg_start, followed by arg_end
ENVIRONMENT: Final = 47  # env_start, followed by env_end


def serve(parent: socket.socket) -> None:
    """Fork for each request with descriptors, and answer the others, until the socket closes."""
    while True:
        line, descriptors, _, _ = socket.recv_fds(parent, _MAX_REQUEST_BYTES, _MAX_DESCRIPTORS)
        if not line:
            return
        request = json.loads(line)
        if not descriptors:
            parent.send(b"{}")
        elif pid := fork_orphan():
            for fd in descriptors:
                os.close(fd)
            parent.send(json.dumps({"pid": pid}).encode())
        else:
            parent.close()
            _run_child(request, descriptors)


def fork_orphan() -> int:
    """Fork twice to create an orphan. Return its PID in the caller, and 0 in the orphan."""
    if len(list(Path("/proc/self/task").iterdir())) > 1:
        sys.exit("workers.template: cannot fork because an imported module started a thread")
    gc.freeze()  # garbage collection would write to the shared pages
    read, write = os.pipe()
    intermediate = os.fork()
    if not intermediate:
        pid = os.fork()
        if pid:
            os.write(write, str(pid).encode())
            os._exit(0)
    os.close(write)
    pid = int(os.read(read, 20)) if intermediate else 0
    os.close(read)
    if intermediate:
        os.waitpid(intermediate, 0)
    return pid


def _run_child(request: Mapping[str, Any], descriptors: Sequence[int]) -> NoReturn:
    """Run the requested subprocess as if it had been executed."""
    os.setsid()
    os.environ.clear()
    os.environ.update(request["environment"])
    _renumber(descriptors, request["descriptors"])
    set_process_title(sys.executable, "-P", "-m", request["module"])
    main = importlib.import_module(f"{request['module']}.__main__").main
    gc.freeze()
    gc.enable()
    from workers.common.program import run_worker  # noqa: PLC0415 - already loaded by now

    run_worker(request["module"].rpartition(".")[2], main)


def _renumber(descriptors: Sequence[int], numbers: Sequence[int]) -> None:
    """Move the descriptors to the numbers listed in the environment."""
    duplicates = [fcntl.fcntl(fd, fcntl.F_DUPFD, max(numbers) + 1) for fd in descriptors]
    for fd in descriptors:
        os.close(fd)
    for fd, number in zip(duplicates, numbers, strict=True):
        os.dup2(fd, number)
        os.close(fd)


def set_process_title(*command: str) -> None:
    """Set the command line that `ps` shows."""
    overwrite_strings(_ARGV, command)


def overwrite_strings(field_index: int, strings: Sequence[str]) -> None:
    """Overwrite this process's original arguments or environment, if the strings fit."""
    fields = proc_stat.read("self")
    start, end = int(fields[field_index]), int(fields[field_index + 1])
    data = b"".join(os.fsencode(string) + b"\0" for string in strings)
    if len(data) <= end - start:
        ctypes.memmove(start, data.ljust(end - start, b"\0"), end - start)


def exit_with_parent() -> None:
    """Request SIGKILL from the kernel when the parent exits."""
    kill_on_parent_exit()


if __name__ == "__main__":
    exit_with_parent()  # before the slow imports
    gc.disable()
    for module in COMMON_MODULES:
        importlib.import_module(module)
    serve(socket.socket(fileno=int(os.environ.pop(TEMPLATE_FD))))
