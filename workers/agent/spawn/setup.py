"""The setup that a task's process performs between fork and exec.

The agent has already resolved all names.
"""

import fcntl
import os
import signal
import stat
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Self

from swarmd.system.libc import closerange, kill_on_parent_exit
from swarmd.system.processes import process_rights
from swarmd.system.processes.process_rights import ChildError
from swarmd.system.sandbox import landlock, mounts, namespaces
from swarmd.system.sandbox.mount_plan import PathRule, RuleKind
from workers.agent.spawn import network_namespace, pid_namespace
from workers.agent.spawn.execute import explain

_FIRST_SOCKET: Final = 3
_MAX_DESCRIPTORS: Final = 1 << 20
_GRANTS: Final = (RuleKind.HOST, RuleKind.BIND, RuleKind.VOLUME, RuleKind.TMPFS)
# supervisord and the plugin handle these in Python, so a forked child would swallow them.
_HANDLED_SIGNALS: Final = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGHUP,
    signal.SIGCHLD,
    signal.SIGUSR2,
    signal.SIGALRM,
)
# Python ignores SIGPIPE and SIGXFSZ, and may have inherited others. exec would preserve that.
_IGNORED_SIGNALS: Final = tuple(
    number for number in signal.valid_signals() if signal.getsignal(number) is signal.SIG_IGN
)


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


class Setup(NamedTuple):
    """The plain values that describe a process. `ProgramSettings` and `Child` explain them."""

    file: str
    argv: list[str]
    environment: dict[str, str]
    directory: str
    umask: int
    uid: int
    gid: int
    groups: list[int]
    capability_add: int
    capability_drop: int
    no_new_privileges: bool
    join_files: list[str]
    rlimits: list[tuple[int, int, int]]
    oom_score_adj: int
    nice: int | None
    sandbox: bool
    path_rules: list[tuple[Any, ...]]
    volumes: list[tuple[str, str, bool]]
    sees_mounts_of: int
    network: str
    network_setup: str
    parent: int

    def fork(self) -> int:
        """Fork an additional process of a running task, or raise OSError."""
        if self.sandbox:
            return pid_namespace.fork_beside(self.sees_mounts_of)
        return os.fork()

    def run(self, descriptors: Descriptors) -> None:
        """Set up the process and exec the command, or exit. Call `reset_signals` first."""
        try:
            os.setsid()
            descriptors = descriptors.clear_of_sockets()
            self._redirect_streams(descriptors)
            self._enter_network()  # The task's limits must not apply to the setup.
            for file in self.join_files:
                process_rights.write_file(file, b"0")
            process_rights.set_limits(self.rlimits)
            process_rights.set_priorities(self.oom_score_adj, self.nice)
            if self.sees_mounts_of or self.volumes or self.path_rules:
                self._set_up_mounts()
            self._switch_user()
            if count := len(descriptors.sockets):
                self.environment.update(LISTEN_FDS=str(count), LISTEN_PID=str(os.getpid()))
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
        script = self.network_setup
        if script and (reason := network_namespace.set_up(self.network, script)):
            raise ChildError(f"cannot set up the private network: {reason}")
        try:
            if self.network:
                namespaces.enter_path(self.network, namespaces.NETWORK)
        except OSError as error:
            raise ChildError(f"cannot enter the private network: {error.strerror}") from error

    def _set_up_mounts(self) -> None:
        rules = list(map(PathRule._make, self.path_rules))
        view = mounts.View(rules, self.volumes, self.sandbox)
        if self.sees_mounts_of:
            mounts.share(self.sees_mounts_of, view)
        else:
            mounts.build(view)
        if self.sandbox:
            self._restrict([rule for rule in rules if rule.kind in _GRANTS])

    def _restrict(self, rules: list[PathRule]) -> None:
        """Repeat a sandbox's write rules in Landlock, which also covers the host's later mounts."""
        if os.getppid():  # A parent outside the PID namespace has no number.
            raise ChildError("the task's sandbox no longer exists")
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
        if os.getuid() == 0:
            self._chown_streams()
        process_rights.switch_user(
            self.uid, self.gid, self.groups, self.capability_add, self.capability_drop
        )
        if self.no_new_privileges:
            process_rights.forbid_new_privileges()
        # This must come last, because changing the user resets it.
        die_with_parent(0 if self.sandbox else self.parent)

    def _chown_streams(self) -> None:
        """Make the task's user own its pipes, so that it can open /dev/stdout."""
        for stream in range(3):
            if stat.S_ISFIFO(os.fstat(stream).st_mode):
                os.fchown(stream, self.uid, self.gid)

    def _exec(self) -> None:
        os.umask(self.umask)
        try:
            if self.sandbox:
                os.chdir("/")  # otherwise, /proc/self/cwd would be a directory outside the sandbox
            os.chdir(self.directory.encode())
        except OSError as error:
            message = f"cannot enter {self.directory}: {error.strerror}"
            raise ChildError(message + self._hint(error)) from error
        argv = [argument.encode() for argument in self.argv]
        environment = {name.encode(): value.encode() for name, value in self.environment.items()}
        try:
            os.execve(self.file.encode(), argv, environment)  # noqa: S606 - the task's command
        except OSError as error:
            message = f"cannot run {self.file}: {explain(self.file, error)}"
            raise ChildError(message + self._hint(error)) from error

    def _hint(self, error: OSError) -> str:
        if self.sandbox and isinstance(error, FileNotFoundError | PermissionError):
            return "; if the sandbox hides it, add its directory with --read-only-path"
        return ""


def fork_with_signals(fork: Callable[[], int]) -> int:
    """Fork and reset the child's signals. They are blocked meanwhile, so that none is lost."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED_SIGNALS)
    try:
        if not (pid := fork()):
            reset_signals()
        return pid
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _HANDLED_SIGNALS)


def reset_signals() -> None:
    """Restore default signal handling in a forked process, and deliver any pending signal."""
    signal.set_wakeup_fd(-1)
    for number in (*_HANDLED_SIGNALS, *_IGNORED_SIGNALS):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def die_with_parent(parent: int) -> None:
    """Request SIGKILL when the parent exits. Raise ChildError if it has already exited."""
    kill_on_parent_exit()
    if os.getppid() != parent:
        raise ChildError("supervisord exited")
