"""Between fork and exec: what a task's process does to itself, in this order.

Runs in a child of supervisord. The signals that supervisord handles are blocked across the fork,
so that an early stop signal is not lost. The agent has already resolved all names.
"""

import os
import resource
import signal
import stat
from dataclasses import dataclass, fields
from typing import Any, Final, NamedTuple, Self

from swarmd.system.libc import LIBC
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.executors.supervisor.plugin import capabilities
from workers.agent.executors.supervisor.plugin.execute import explain
from workers.agent.executors.supervisor.plugin.mounts import enter_mounts_of, mount_volumes

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38
_MOST_DESCRIPTORS: Final = 1 << 20
_prctl = LIBC.prctl
HANDLED_SIGNALS: Final = (  # by supervisord and its plugin, in Python: what it catches after a fork is lost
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
_IGNORED: Final = (signal.SIGPIPE, signal.SIGXFSZ)  # by Python; exec would keep them so


class ChildError(Exception):
    """The text names the step that did not work."""


class Descriptors(NamedTuple):
    """What the child keeps: its three streams, and where it says that it could not exec."""

    stdin: int
    stdout: int
    stderr: int
    errors: int


@dataclass(frozen=True, slots=True)
class Child:
    """One process to be; everything in it is ready before the fork."""

    settings: ProgramSettings
    marks: dict[str, str]
    join_files: list[str]
    parent: int = 0
    sees_mounts_of: int = 0  # a health check: the process of its task, which has the volumes

    def to_dict(self) -> dict[str, Any]:
        others = {one.name: getattr(self, one.name) for one in fields(self)}
        return others | {"settings": self.settings.to_dict()}

    @classmethod
    def from_dict(cls, received: dict[str, Any]) -> Self:
        return cls(**received | {"settings": ProgramSettings.from_dict(received["settings"])})

    def run(self, descriptors: Descriptors) -> None:
        """Become the task's command; never returns. Call `reset_signals` first."""
        try:
            os.setsid()
            self._streams(descriptors)
            self._limits()
            self._set_priorities()
            self._mounts()
            self._identity()
            self._exec()
        except BaseException as error:  # noqa: BLE001 - it must not go on as a second supervisord
            os.write(descriptors.errors, str(error).encode()[:4000])
        finally:
            os._exit(127)

    def _streams(self, keep: Descriptors) -> None:
        for descriptor, target in ((keep.stdin, 0), (keep.stdout, 1), (keep.stderr, 2)):
            os.dup2(descriptor, target)
        os.set_inheritable(keep.errors, False)
        os.closerange(3, keep.errors)
        os.closerange(keep.errors + 1, _MOST_DESCRIPTORS)

    def _limits(self) -> None:
        for file in self.join_files:
            _put(file, b"0")
        for number, soft, hard in self.settings.rlimits:
            try:
                resource.setrlimit(number, (soft, hard))
            except (OSError, ValueError) as error:
                message = f"cannot set ulimit {_ULIMITS[number]} to {soft}:{hard}: {error}"
                raise ChildError(message) from error

    def _set_priorities(self) -> None:
        # Write 0 too: tasks must not inherit the node's protection from the OOM killer.
        try:
            _put("/proc/self/oom_score_adj", b"%d" % self.settings.oom_score_adj)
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

    def _mounts(self) -> None:
        if self.sees_mounts_of:
            enter_mounts_of(self.sees_mounts_of)
        elif self.settings.mounts:
            mount_volumes(self.settings.mounts)

    def _identity(self) -> None:
        wanted = self.settings
        try:
            capabilities.before_setuid(wanted.capability_add, wanted.capability_drop)
            if os.getuid() == 0:
                self._give_streams()
                os.setgroups(wanted.groups)
                os.setresgid(wanted.gid, wanted.gid, wanted.gid)
                os.setresuid(wanted.uid, wanted.uid, wanted.uid)
            capabilities.after_setuid(wanted.capability_add, wanted.capability_drop)
        except OSError as error:
            raise ChildError(f"cannot set user and capabilities: {error.strerror}") from error
        if wanted.no_new_privileges and _prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
            raise ChildError("cannot set no_new_privileges")
        die_with_parent(self.parent)  # last: a change of user would undo it

    def _give_streams(self) -> None:
        """So that its user can open /dev/stdout, which leads to a pipe of supervisord's user."""
        for stream in range(3):
            if stat.S_ISFIFO(os.fstat(stream).st_mode):
                os.fchown(stream, self.settings.uid, self.settings.gid)

    def _exec(self) -> None:
        wanted = self.settings
        os.umask(wanted.umask)
        try:
            os.chdir(wanted.directory.encode())
        except OSError as error:
            raise ChildError(f"cannot enter {wanted.directory}: {error.strerror}") from error
        argv = [argument.encode() for argument in wanted.argv]
        every = wanted.environment | self.marks
        environment = {name.encode(): value.encode() for name, value in every.items()}
        try:
            os.execve(wanted.file.encode(), argv, environment)  # noqa: S606 - what a task is
        except OSError as error:
            raise ChildError(f"cannot run {wanted.file}: {explain(wanted.file, error)}") from error


def reset_signals() -> None:
    """Restore default signal handling in a forked process, and deliver any pending signal."""
    signal.set_wakeup_fd(-1)
    for number in (*HANDLED_SIGNALS, *_IGNORED):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)


def die_with_parent(parent: int) -> None:
    """SIGKILL for this process when that one ends; raises ChildError where it has already."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:
        raise ChildError("supervisord ended")


def _put(path: str, data: bytes) -> None:
    try:
        descriptor = os.open(path, os.O_WRONLY)
        try:
            os.write(descriptor, data)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise ChildError(f"cannot write {path}: {error.strerror}") from error
