"""Run a command in the context of a host process, with pipes or a terminal."""

import asyncio
import errno
import fcntl
import json
import os
import re
import signal
import termios
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Final

from swarmd.api.protos.exec_pb2 import ExecOutput, ExecRequest
from swarmd.common.concurrency import OwnedTasks
from swarmd.errors import FailedPreconditionError, UnavailableError
from swarmd.launcher import python_command
from swarmd.rules.runtime import exec_requests
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.system import libc
from swarmd.system.sandbox import namespaces
from swarmd.system.sandbox.mount_plan import RuleKind
from workers.agent.executors.exec import HANGUP_GRACE_SECONDS
from workers.agent.executors.supervisor import account, exec_runner, private_supervisord
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.executors.supervisor.plugin.child import Child

_PIPE_BYTES: Final = 256 << 10
_MAX_FINAL_BYTES: Final = 4 << 20
"""The output that is read after the command exits, because its children may keep writing."""
_MAX_TERMINAL_SIZE: Final = 0xFFFF
_SIGNAL_BASE: Final = 128
_NO_SUCH_FILE: Final = os.strerror(errno.ENOENT).encode()
# The variables that a command with other privileges inherits. No locale or terminal is a path.
_INHERITED: Final = re.compile(
    r"(LANG|LANGUAGE|LC_[A-Z]+|TERM|COLORTERM|LOCALDOMAIN|PORT)=[\w.@:+ -]*"
    r"|TZ=\w[\w/:,+-]*"
    r"|(ARTIFACT|CACHE|CREDENTIALS|DATA|LOGS|RUNTIME|STATE)_DIRECTORY=/.*",
    re.ASCII,
)


async def start(mode: str, child: Child, request: ExecRequest, main_pid: int) -> "HostCommand":
    """Start the result of `apply_request`. It is killed when `main_pid` exits."""
    command = HostCommand()
    try:
        if not child.settings.wait_for_children:  # Otherwise the main process may exit early.
            command.watch_task(main_pid)
        await command.spawn(mode, child, request)
    except BaseException as error:
        await command.close()
        if isinstance(error, ProcessLookupError):
            raise FailedPreconditionError(f"task {request.task_id} is not running") from error
        if isinstance(error, OSError):
            raise UnavailableError(f"cannot start the command: {error.strerror}") from error
        raise
    return command


def apply_request(task: Child, request: ExecRequest, host_uid: int) -> tuple[str, Child]:
    """Return the runner's mode and the process to start. Blocks."""
    if request.download_path:
        mode, argv = exec_runner.DOWNLOAD, [exec_runner.DOWNLOAD, request.download_path]
    elif request.upload_path:
        mode, argv = exec_runner.UPLOAD, [exec_runner.UPLOAD, request.upload_path]
    else:
        mode = exec_runner.DETACHED if request.detach else exec_runner.ATTACHED
        argv = list(request.command)
    settings = task.settings
    environment = dict(settings.environment)
    if request.user:
        user = account.resolve(request.user, (), host_uid)
        if settings.sandbox:
            account.reject_root_alias(request.user, user)
        environment = _environment_for(user, settings)
        settings = replace(settings, uid=user.uid, gid=user.gid, groups=list(user.groups))
    if request.HasField("terminal"):
        environment.setdefault("TERM", "xterm")
    environment |= dict(entry.partition("=")[::2] for entry in request.env)
    directory = request.directory or settings.directory
    settings = replace(settings, argv=argv, environment=environment, directory=directory)
    return mode, replace(task, settings=settings, parent=os.getpid())


def _environment_for(user: account.Account, task: ProgramSettings) -> dict[str, str]:
    """Return the task's variables, or as in sudo only a few if `user` has privileges that it lacks.

    Even a variable from the spec can name a file that the task controls, as in PATH or BASH_ENV.
    """
    is_same_user = user.uid == task.uid
    identity = {"HOME": user.home, "USER": user.name, "LOGNAME": user.name}
    if task.uid == 0 or (is_same_user and {user.gid, *user.groups} <= {task.gid, *task.groups}):
        return task.environment | ({} if is_same_user else identity)
    inherited = {
        name: value
        for name, value in task.environment.items()
        if _INHERITED.fullmatch(f"{name}={value}")
    }
    return inherited | identity | {"PATH": DEFAULT_PATH}


class HostCommand:
    """The `ExecProcess` implementation for a host process."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._descriptors = ExitStack()
        self._stdin: int | None = None
        self._terminal: int | None = None
        self._outputs: dict[int, str] = {}  # the ExecOutput field for each descriptor
        self._errors = -1
        self._pid = 0
        self._tasks = OwnedTasks()
        self._exit: asyncio.Task[int] | None = None
        self._task_has_exited = False

    def watch_task(self, pid: int) -> None:
        """Kill the command when the task's main process exits, so that it cannot delay a stop."""

        def on_exit() -> None:
            self._loop.remove_reader(pidfd)
            self._task_has_exited = True
            self._signal(signal.SIGKILL)

        if not pid:
            raise ProcessLookupError
        pidfd = self._keep(libc.pidfd_open(pid))
        self._loop.add_reader(pidfd, on_exit)
        self._descriptors.callback(self._loop.remove_reader, pidfd)

    async def spawn(self, mode: str, child: Child, request: ExecRequest) -> None:
        """Create the streams and start the runner."""
        with ExitStack() as child_ends:
            if request.HasField("terminal") and not request.detach:
                stdin = stdout = stderr = self._open_terminal(child)
                await self.resize(request.terminal.rows, request.terminal.columns)
            else:
                stdin = (
                    self._input_pipe(child_ends) if request.stdin else asyncio.subprocess.DEVNULL
                )
                stdout_reader, stdout = self._output_pipe(child_ends)
                stderr_reader, stderr = self._output_pipe(child_ends)
                self._outputs = {stdout_reader: "stdout", stderr_reader: "stderr"}
                _enlarge(stdout)
            self._errors, errors = self._output_pipe(child_ends)
            description = libc.memfd_create("exec")
            child_ends.callback(os.close, description)
            os.pwrite(description, json.dumps(child.to_dict()).encode(), 0)
            process = await asyncio.create_subprocess_exec(
                *python_command(exec_runner.__name__, flags="S"),
                *(mode, str(description), str(errors)),
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                pass_fds=(description, errors),
                cwd="/",
                env=private_supervisord.environment(),
            )
        self._pid, self._exit = process.pid, self._tasks.start(process.wait())
        if self._task_has_exited:
            self._signal(signal.SIGKILL)

    async def write(self, data: bytes) -> None:
        while data and (descriptor := self._stdin) is not None:
            try:
                data = data[os.write(descriptor, data) :]
            except BlockingIOError:
                writable = asyncio.Event()
                self._loop.add_writer(descriptor, writable.set)
                try:
                    await writable.wait()
                finally:
                    self._loop.remove_writer(descriptor)
            except OSError:
                return  # The command has closed its input.

    def close_stdin(self) -> None:
        if self._stdin is not None and self._terminal is None:
            os.close(self._stdin)
            self._stdin = None

    async def resize(self, rows: int, columns: int) -> None:
        if self._terminal is not None:
            size = min(rows, _MAX_TERMINAL_SIZE), min(columns, _MAX_TERMINAL_SIZE)
            termios.tcsetwinsize(self._terminal, size)

    async def output(self) -> AsyncIterator[ExecOutput]:
        assert self._exit is not None
        changed = asyncio.Event()
        self._exit.add_done_callback(lambda _: changed.set())
        final_bytes = 0
        while final_bytes < _MAX_FINAL_BYTES:
            has_exited = self._exit.done()
            messages = self._read_outputs()
            for message in messages:
                final_bytes += message.ByteSize() if has_exited else 0
                yield message
            if not messages:
                if has_exited:
                    break
                await self._wait_readable(changed)
        code = self._exit.result()
        if failure := _read(self._errors):
            is_missing = failure.startswith(b"cannot run") and _NO_SUCH_FILE in failure
            code = exec_requests.NOT_FOUND if is_missing else exec_requests.CANNOT_RUN
            yield self._notice(failure)
        elif self._task_has_exited and code == -signal.SIGKILL:
            yield self._notice(b"the command was killed because its task exited")
        yield ExecOutput(exit_code=code if code >= 0 else _SIGNAL_BASE - code)

    async def close(self) -> None:
        self.close_stdin()
        self._descriptors.close()
        if self._exit is not None and not self._exit.done():
            self._signal(signal.SIGHUP)
            await self._tasks.join(HANGUP_GRACE_SECONDS)
            with suppress(ProcessLookupError, PermissionError):  # Include the command's children.
                os.killpg(self._pid, signal.SIGKILL)
            self._signal(signal.SIGKILL)
            await self._tasks.join(HANGUP_GRACE_SECONDS)

    def _notice(self, text: bytes) -> ExecOutput:
        return ExecOutput(stderr=text + (b"\n" if self._terminal is None else b"\r\n"))

    def _read_outputs(self) -> list[ExecOutput]:
        messages = []
        for descriptor, name in list(self._outputs.items()):
            data = _read(descriptor)
            if data:
                messages.append(
                    ExecOutput(stdout=data) if name == "stdout" else ExecOutput(stderr=data)
                )
            elif data is not None:
                del self._outputs[descriptor]
        return messages

    async def _wait_readable(self, changed: asyncio.Event) -> None:
        changed.clear()
        for descriptor in self._outputs:
            self._loop.add_reader(descriptor, changed.set)
        try:
            await changed.wait()
        finally:
            for descriptor in self._outputs:
                self._loop.remove_reader(descriptor)

    def _signal(self, number: int) -> None:
        """Signal the process group, or only the runner if it has not created the group yet."""
        if self._exit is not None and not self._exit.done():
            with suppress(ProcessLookupError, PermissionError):
                try:
                    os.killpg(self._pid, number)
                except ProcessLookupError:
                    os.kill(self._pid, number)

    def _open_terminal(self, child: Child) -> int:
        """Return the command's side. It stays open here, so that reads do not fail early."""
        ours, theirs = map(self._keep, _open_pty(child))
        os.set_blocking(ours, False)
        self._stdin = self._terminal = ours
        self._outputs = {ours: "stdout"}
        return theirs

    def _input_pipe(self, child_ends: ExitStack) -> int:
        reader, self._stdin = os.pipe()
        child_ends.callback(os.close, reader)
        os.set_blocking(self._stdin, False)
        _enlarge(reader)
        return reader

    def _output_pipe(self, child_ends: ExitStack) -> tuple[int, int]:
        reader, writer = os.pipe()
        child_ends.callback(os.close, writer)
        os.set_blocking(self._keep(reader), False)
        return reader, writer

    def _keep(self, descriptor: int) -> int:
        self._descriptors.callback(os.close, descriptor)
        return descriptor


def _open_pty(child: Child) -> tuple[int, int]:
    """Open a terminal in the task's own /dev/pts if it has one, where programs look up its name."""

    def open_in_task() -> tuple[int, int]:
        namespaces.enter(child.sees_mounts_of, namespaces.MOUNT)
        return os.openpty()

    if any(rule.kind == RuleKind.DEVPTS for rule in child.settings.path_rules):
        # The thread stays in the namespace until it exits.
        with suppress(OSError, RuntimeError), ThreadPoolExecutor(1) as thread:
            return thread.submit(open_in_task).result()
    return os.openpty()


def _enlarge(pipe: int) -> None:
    with suppress(OSError):  # A larger pipe only improves throughput.
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)


def _read(descriptor: int) -> bytes | None:
    """Return the available data, b"" at the end of the stream, or None if there is none yet."""
    try:
        return os.read(descriptor, _PIPE_BYTES)
    except BlockingIOError:
        return None
    except OSError:
        return b""
