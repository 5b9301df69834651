"""The setup that a task's process performs between fork and exec.

This runs in a child of supervisord. The signals that supervisord handles are blocked across the
fork, so that an early stop signal is not lost. The agent has already resolved all names.
"""

import fcntl
import os
import resource
import signal
import stat
from dataclasses import dataclass, fields
from typing import Any, Final, NamedTuple, Self

from swarmd.system import landlock, namespaces
from swarmd.system.libc import LIBC, closerange, kill_on_parent_exit
from workers.agent.executors.supervisor.messages import ProgramSettings, RuleKind
from workers.agent.executors.supervisor.plugin import (
    capabilities,
    mounts,
    network_namespace,
    pid_namespace,
)
from workers.agent.executors.supervisor.plugin.execute import explain

_PR_SET_NO_NEW_PRIVS: Final = 38
_FIRST_SOCKET: Final = 3
_MAX_DESCRIPTORS: Final = 1 << 20
_GRANTS: Final = (RuleKind.HOST, RuleKind.BIND, RuleKind.VOLUME, RuleKind.TMPFS)
_prctl = LIBC.prctl
# supervisord and the plugin handle these in Python, so a forked child would swallow them.
HANDLED_SIGNALS: Final = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGHUP,
    signal.SIGCHLD,
    signal.SIGUSR2,
    signal.SIGALRM,
)
_ULIMITS: Final = {
    getattr(resource, name): name.removeprefix("RLIMIT_").lower()
    for name in dir(resource)
    if name.startswith("RLIMIT_") and name != "RLIMIT_OFILE"  # BSD's name for NOFILE
}
# Ignored by Python; exec preserves that.
_IGNORED_SIGNALS: Final = (signal.SIGPIPE, signal.SIGXFSZ)


class ChildError(Exception):
    """A setup step failed. The message identifies the step."""


class Descriptors(NamedTuple):
    """The descriptors that the child keeps: its standard streams and a pipe for setup errors."""

    stdin: int
    stdout: int
    stderr: int
    errors: int
    sockets: tuple[int, ...] = ()
    """The listening sockets to pass with LISTEN_FDS. Only a task's main process has any."""

    def clear_of_sockets(self) -> Self:
        """Return copies of those that are in the way of the sockets' final numbers."""
        if not self.sockets:
            return self
        end = _FIRST_SOCKET + len(self.sockets)
        errors, *sockets = (
            fcntl.fcntl(number, fcntl.F_DUPFD_CLOEXEC, end) if number < end else number
            for number in (self.errors, *self.sockets)
        )
        return self._replace(errors=errors, sockets=tuple(sockets))


@dataclass(frozen=True, slots=True)
class Child:
    """The description of a process to start, prepared in full before the fork."""

    settings: ProgramSettings
    marks: dict[str, str]  # Extra environment variables that identify the task.
    join_files: list[str]  # The cgroup.procs files of its cgroups.
    parent: int = 0
    sees_mounts_of: int = 0  # For a health check, the PID whose namespaces it enters.
    network: str = ""  # The path of the task's network namespace, if it has one.
    sets_up_network: bool = False

    def to_dict(self) -> dict[str, Any]:
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return values | {"settings": self.settings.to_dict()}

    @classmethod
    def from_dict(cls, received: dict[str, Any]) -> Self:
        return cls(**received | {"settings": ProgramSettings.from_dict(received["settings"])})

    def fork(self) -> int:
        """Fork an additional process of a running task, or raise OSError."""
        if self.settings.sandbox:
            return pid_namespace.fork_beside(self.sees_mounts_of)
        return os.fork()

    def run(self, descriptors: Descriptors) -> None:
        """Set up the process and exec the command, or exit. Call `reset_signals` first."""
        try:
            os.setsid()
            descriptors = descriptors.clear_of_sockets()
            self._redirect_streams(descriptors)
            self._enter_network()  # The task's limits must not apply to the setup.
            self._apply_limits()
            self._set_priorities()
            self._set_up_mounts()
            self._restrict()
            self._switch_user()
            if count := len(descriptors.sockets):
                self.marks.update(LISTEN_FDS=str(count), LISTEN_PID=str(os.getpid()))
            self._exec()
        except BaseException as error:  # noqa: BLE001 - must never return into supervisord's code
            os.write(descriptors.errors, str(error).encode()[:4000])
        finally:
            os._exit(127)

    def _redirect_streams(self, descriptors: Descriptors) -> None:
        for descriptor, target in (
            (descriptors.stdin, 0),
            (descriptors.stdout, 1),
            (descriptors.stderr, 2),
            *((socket, n) for n, socket in enumerate(descriptors.sockets, _FIRST_SOCKET)),
        ):
            os.dup2(descriptor, target)
        os.set_inheritable(descriptors.errors, False)
        closerange(_FIRST_SOCKET + len(descriptors.sockets), descriptors.errors)
        closerange(descriptors.errors + 1, _MAX_DESCRIPTORS)

    def _enter_network(self) -> None:
        script = self.settings.network_setup if self.sets_up_network else ""
        if script and (reason := network_namespace.set_up(self.network, script)):
            raise ChildError(f"cannot set up the private network: {reason}")
        try:
            if self.network:
                namespaces.enter_path(self.network, namespaces.NETWORK)
        except OSError as error:
            raise ChildError(f"cannot enter the private network: {error.strerror}") from error

    def _apply_limits(self) -> None:
        for file in self.join_files:
            _write_file(file, b"0")
        for number, soft, hard in self.settings.rlimits:
            try:
                resource.setrlimit(number, (soft, hard))
            except (OSError, ValueError) as error:
                message = f"cannot set ulimit {_ULIMITS[number]} to {soft}:{hard}: {error}"
                raise ChildError(message) from error

    def _set_priorities(self) -> None:
        # Write 0 too: tasks must not inherit the node's protection from the OOM killer.
        try:
            _write_file("/proc/self/oom_score_adj", b"%d" % self.settings.oom_score_adj)
        except ChildError:
            if self.settings.oom_score_adj:  # Lowering an inherited score to 0 needs privileges.
                raise
        if (nice := self.settings.nice) is not None:
            try:
                os.setpriority(os.PRIO_PROCESS, 0, nice)
            except OSError as error:
                raise ChildError(
                    f"cannot set nice to {nice}: {error.strerror}; a value below the node's own"
                    " requires root"
                ) from error

    def _set_up_mounts(self) -> None:
        if self.sees_mounts_of:
            mounts.share(self.sees_mounts_of, self.settings)
        elif self.settings.mounts or self.settings.path_rules:
            mounts.build(self.settings)

    def _restrict(self) -> None:
        """Repeat a sandbox's write rules in Landlock, which also covers the host's later mounts."""
        if not self.settings.sandbox:
            return
        if os.getppid():  # A parent outside the PID namespace has no number.
            raise ChildError("the task's sandbox no longer exists")
        rules = [rule for rule in self.settings.path_rules if rule.kind in _GRANTS]
        writable = [rule.target for rule in rules if not rule.read_only]
        # A terminal or /dev/null is opened again through the host's /dev.
        streams = [f"/proc/self/fd/{n}" for n in range(3) if stat.S_ISCHR(os.fstat(n).st_mode)]
        try:
            landlock.restrict(
                ["/dev", *streams, *writable], [rule.target for rule in rules if rule.target != "/"]
            )
        except OSError as error:
            raise ChildError(f"cannot apply Landlock rules: {error.strerror}") from error

    def _switch_user(self) -> None:
        settings = self.settings
        try:
            capabilities.before_setuid(settings.capability_add, settings.capability_drop)
            if os.getuid() == 0:
                self._chown_streams()
                os.setgroups(settings.groups)
                os.setresgid(settings.gid, settings.gid, settings.gid)
                os.setresuid(settings.uid, settings.uid, settings.uid)
            capabilities.after_setuid(settings.capability_add, settings.capability_drop)
        except OSError as error:
            raise ChildError(f"cannot set user and capabilities: {error.strerror}") from error
        if settings.no_new_privileges and _prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
            raise ChildError("cannot set no_new_privileges")
        # This must come last, because changing the user resets it.
        die_with_parent(0 if settings.sandbox else self.parent)

    def _chown_streams(self) -> None:
        """Make the task's user own its pipes, so that it can open /dev/stdout."""
        for stream in range(3):
            if stat.S_ISFIFO(os.fstat(stream).st_mode):
                os.fchown(stream, self.settings.uid, self.settings.gid)

    def _exec(self) -> None:
        settings = self.settings
        os.umask(settings.umask)
        try:
            if settings.sandbox:
                os.chdir("/")  # otherwise, /proc/self/cwd would be a directory outside the sandbox
            os.chdir(settings.directory.encode())
        except OSError as error:
            message = f"cannot enter {settings.directory}: {error.strerror}"
            raise ChildError(message + self._hint(error)) from error
        argv = [argument.encode() for argument in settings.argv]
        variables = settings.environment | self.marks
        environment = {name.encode(): value.encode() for name, value in variables.items()}
        try:
            os.execve(settings.file.encode(), argv, environment)  # noqa: S606 - the task's command
        except OSError as error:
            message = f"cannot run {settings.file}: {explain(settings.file, error)}"
            raise ChildError(message + self._hint(error)) from error

    def _hint(self, error: OSError) -> str:
        if self.settings.sandbox and isinstance(error, FileNotFoundError | PermissionError):
            return "; if the sandbox hides it, add its directory with --read-only-path"
        return ""


def reset_signals() -> None:
    """Restore default signal handling in a forked process, and deliver any pending signal."""
    signal.set_wakeup_fd(-1)
    for number in (*HANDLED_SIGNALS, *_IGNORED_SIGNALS):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)


def die_with_parent(parent: int) -> None:
    """Request SIGKILL when the parent exits. Raise ChildError if it has already exited."""
    kill_on_parent_exit()
    if os.getppid() != parent:
        raise ChildError("supervisord exited")


def _write_file(path: str, data: bytes) -> None:
    try:
        descriptor = os.open(path, os.O_WRONLY)
        try:
            os.write(descriptor, data)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise ChildError(f"cannot write {path}: {error.strerror}") from error
