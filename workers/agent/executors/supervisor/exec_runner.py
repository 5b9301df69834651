"""A helper process that enters a task's context and becomes a command, or copies files.

    python -m workers.agent.executors.supervisor.exec_runner MODE REQUEST_FD ERROR_FD

The agent cannot fork safely because gRPC starts threads. This process applies the same
setup as the task, so a copy has exactly the permissions of a command.
"""

import contextlib
import errno
import fcntl
import json
import os
import signal
import sys
import termios
from functools import partial
from typing import Final

from swarmd.system import libc
from swarmd.system.processes.process_rights import ChildError
from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.spawn.setup import Descriptors, Setup, die_with_parent, reset_signals

ATTACHED, DETACHED, DOWNLOAD, UPLOAD = "attached", "detached", "download", "upload"
_STREAMS: Final = (0, 1, 2)
_SIGNAL_BASE: Final = 128
_SANDBOX_HANGUP_SECONDS: Final = 1.5  # The agent kills this process after HANGUP_GRACE_SECONDS.


class _Command(Setup):
    """A command. Its program is looked up as the task's user, in the task's mount namespace."""

    def _redirect_streams(self, descriptors: Descriptors) -> None:
        super()._redirect_streams(descriptors)
        if os.isatty(0):
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
            if os.getuid() == 0:
                os.fchown(0, self.uid, -1)

    def _exec(self) -> None:
        super(_Command, self._replace(file=self._find_program()))._exec()

    def _find_program(self) -> str:
        name = self.argv[0]
        if "/" in name:
            return name
        search_path = self.environment.get("PATH", os.defpath)
        for directory in search_path.split(":"):
            file = f"{directory}/{name}"
            if directory.startswith("/") and os.path.isfile(file) and os.access(file, os.X_OK):  # noqa: PTH113 - pathlib is slow to import
                return file
        raise ChildError(f"cannot run {name}: {os.strerror(errno.ENOENT)} in {search_path}")


class _DetachedCommand(_Command):
    """A command that outlives this process, which exits once the command has started."""

    def _exec(self) -> None:
        started, on_exec = os.pipe()
        if os.fork():
            os.close(on_exec)
            os.read(started, 1)
            os._exit(0)
        devnull = os.open(os.devnull, os.O_RDWR)
        for stream in _STREAMS:
            os.dup2(devnull, stream)
        super()._exec()


class _Copy(Setup):
    """A copy, whose `argv` is the mode and the path. The task's user may be unable to import."""

    def run(self, descriptors: Descriptors) -> None:
        from swarmd.system.files import archives  # noqa: F401, PLC0415 - load it before changing the user

        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # End with the streams, and clean up.
        super().run(descriptors)

    def _exec(self) -> None:
        from swarmd.system.files import archives  # noqa: PLC0415 - commands start faster without it

        mode, path = self.argv
        path = os.path.join(self.directory, path)  # noqa: PTH118 - keeps a trailing "/."
        os.umask(self.umask)
        try:
            if mode == DOWNLOAD:
                for chunk in archives.pack(path, archives.split(path)[1], _warn):
                    _write(1, chunk)
            else:
                is_directory = os.path.isdir(path)  # noqa: PTH112
                _write(1, b"directory\n" if is_directory else b"other\n")
                directory = path if is_directory else archives.split(path)[0]
                archives.unpack(partial(os.read, 0, archives.CHUNK_BYTES), directory, _warn)
        except archives.ArchiveError as error:
            _warn(str(error))
            os._exit(1)
        os._exit(0)


def _warn(message: str) -> None:
    _write(2, os.fsencode(message) + b"\n")


def _write(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]


def _continue_in_sandbox(child: Setup, errors: int) -> None:
    """Return in a child, because only a new process can join a PID namespace.

    This process stays outside to forward a hangup and the exit status.
    """
    os.setsid()
    die_with_parent(child.parent)
    awaited = {signal.SIGHUP, signal.SIGCHLD, signal.SIGALRM}
    signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    try:
        pid = child.fork()
    except OSError as error:
        _write(errors, f"cannot enter the task's sandbox: {error.strerror}".encode())
        os._exit(1)
    if pid == 0:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, awaited)
        return
    libc.closerange(0, errors + 1)
    is_hung_up = False
    while not (result := os.waitpid(pid, os.WNOHANG))[0]:
        if (number := signal.sigwait(awaited)) != signal.SIGCHLD:
            is_hung_up = True
            _signal_group(pid, number if number == signal.SIGHUP else signal.SIGKILL)
            signal.setitimer(signal.ITIMER_REAL, _SANDBOX_HANGUP_SECONDS)
    if is_hung_up:
        _signal_group(pid, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(result[1])
    if code == -signal.SIGKILL:
        signal.raise_signal(signal.SIGKILL)
    os._exit(code if code >= 0 else _SIGNAL_BASE - code)


def _signal_group(pid: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, number)


def main(mode: str, request: int, errors: int) -> None:
    """Run the `Child` in the file `request`, and write a setup error to the pipe `errors`."""
    kind = {ATTACHED: _Command, DETACHED: _DetachedCommand}.get(mode, _Copy)
    with open(request, "rb") as file:
        child = kind(*Child.from_dict(json.load(file)).setup())
    reset_signals()
    if child.sandbox:
        _continue_in_sandbox(child, errors)
    child.run(Descriptors(*_STREAMS, errors))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
