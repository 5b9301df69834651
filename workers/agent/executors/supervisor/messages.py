"""The JSON messages between the agent and the supervisord plugin.

supervisord keeps the plugin it started with across upgrades and downgrades, so either side may be
the older one. Field names must never change, and these rules apply:

- Settings are sent only if they differ from the default. The agent rejects a task that needs a
  setting that `getPlugin` does not list.
- Readers ignore unknown fields.

supervisord imports this module, so it must use only the standard library.
"""

import functools
import json
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields
from typing import Any, Final, NamedTuple, Self

from swarmd.system.files.file_access import User
from swarmd.system.sandbox.mount_plan import PathRule, RuleKind

RESTARTED: Final = "restarted through supervisord"
"""The `failure` of a program that an operator has stopped and started."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The cgroup limits of a task. Zero means unlimited."""

    cpus: float = 0.0
    memory_bytes: int = 0
    pids: int = 0

    def controllers(self) -> list[str]:
        """Return the cgroup controllers that these limits require."""
        limits = {"cpu": self.cpus, "memory": self.memory_bytes, "pids": self.pids}
        return [name for name, limit in limits.items() if limit]


@dataclass(frozen=True, slots=True)
class LogTarget:
    """A file or receiver that gets a copy of one output stream."""

    stream: str  # stdout or stderr
    protocol: str  # file, unix, udp or tcp
    address: str  # a path or an IP address
    port: int = 0
    max_bytes: int = 0  # 0 disables rotation
    backups: int = 0
    format: str = ""  # journald, or a value of syslog-format
    facility: int = 0
    tag: str = ""
    hostname: str = ""
    mode: int = 0o644  # of a new file


class HeldSocket(NamedTuple):
    """A listening socket that supervisord keeps open."""

    service: str  # the `group` of its programs
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramSettings:
    """The fully resolved settings that the plugin needs to run a task."""

    id: str
    group: str
    name: str
    file: str
    argv: list[str]
    environment: dict[str, str]
    directory: str
    uid: int
    gid: int
    groups: list[int]
    stdout: str
    stderr: str
    started_mark: str  # a file created just before the start, to prevent a second one
    log_bytes: int
    log_backups: int
    stop_signal: int
    grace_seconds: float
    stop_as_group: bool = False  # signal the process group instead of the main process first
    credentials: str = ""  # the directory of secrets and configs; deleted on exit
    stdin_open: bool = False
    no_new_privileges: bool = False
    oom_score_adj: int = 0
    rlimits: list[tuple[int, int, int]] = field(default_factory=list)  # resource, soft, hard
    mounts: list[tuple[str, str, bool]] = field(default_factory=list)  # source, target, read-only
    limits: Limits = field(default_factory=Limits)
    umask: int = 0o022
    log_targets: list[LogTarget] = field(default_factory=list)
    log_links: bool = False  # a target is behind a user's link
    exit_codes: list[int] = field(default_factory=lambda: [0])  # for event listeners
    nice: int | None = None
    capability_add: int = 0  # bit mask of ambient capabilities
    capability_drop: int = 0  # bit mask to remove from the bounding set
    runtime_directories: list[str] = field(default_factory=list)  # absolute paths
    runtime_directory_mode: int = 0o755
    notify: bool = False  # the program stays STARTING until it sends READY=1
    notify_timeout: float = 0.0  # 0 means no limit
    wait_for_children: bool = False
    path_rules: list[PathRule] = field(default_factory=list)
    sandbox: bool = False  # use Landlock, and PID and IPC namespaces
    stop_command: str = ""
    watchdog: float = 0.0  # the longest time between two WATCHDOG=1; 0 disables it
    network_setup: str = ""  # a script that configures a new network namespace, whose path is $1
    sockets: list[str] = field(default_factory=list)  # absolute paths, IPV4:PORT or [IPV6]:PORT
    socket_access: tuple[int, int, int] = (0, 0, 0)  # UID, GID and mode of the socket files
    socket_stdin: bool = False  # pass the first socket as descriptor 0 instead of with LISTEN_FDS

    def to_dict(self) -> dict[str, Any]:
        """Return the non-default fields, and `limits`."""
        message = _non_default_fields(self) | {"limits": _non_default_fields(self.limits)}
        if self.log_targets:
            message["log_targets"] = [_non_default_fields(target) for target in self.log_targets]
        return message

    @classmethod
    def from_dict(cls, received: Mapping[str, Any]) -> Self:
        """Build settings from a message. Raise TypeError if a required field is missing."""
        limits = Limits(**_known_fields(Limits, received.get("limits", {})))
        targets = [
            LogTarget(**_known_fields(LogTarget, target))
            for target in received.get("log_targets", ())
        ]
        rules = [PathRule(RuleKind(kind), *rest) for kind, *rest in received.get("path_rules", ())]
        nested: dict[str, Any] = {"limits": limits, "log_targets": targets, "path_rules": rules}
        return cls(**_known_fields(cls, received) | nested)

    def unsupported_fields(self, known: frozenset[str]) -> list[str]:
        """Return the names of the non-default settings that are not in `known`."""
        return [name for name in _non_default_fields(self) if name not in known]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramStatus:
    """The state of a program. `ended` is set only after all of its processes have exited."""

    id: str
    namespec: str
    state: str  # supervisord's state name
    pid: int = 0
    started: bool = False
    ended: bool = False
    exit_code: int = 0  # 128 + the signal number if it was killed by a signal
    signal: int = 0
    out_of_memory: str = ""  # "own" limit or "host"
    failure: str = ""  # why it could not start
    started_at: float = 0.0
    ended_at: float = 0.0
    cgroups: list[str] = field(default_factory=list)  # paths of its cgroup.procs files
    announced_pid: int = 0  # from MAINPID= in a notification; not verified
    survivors: list[int] = field(default_factory=list)  # after the main process exited by itself
    has_daemon: bool = False  # it ran on after its first process, whose exit code this has
    stop_problem: str = ""  # why the stop was not graceful
    watchdog_failure: str = ""  # the agent stops such a program

    @property
    def task_id(self) -> str:
        """The ID of its task, which differs from `id` for a setup command."""
        return self.namespec.rpartition(".")[2]

    def to_dict(self) -> dict[str, Any]:
        return _fields(self)

    @classmethod
    def from_dict(cls, received: Mapping[str, Any]) -> Self:
        return cls(**_known_fields(cls, received))


@dataclass(frozen=True, slots=True, kw_only=True)
class HostInfo:
    """Information about a running supervisord."""

    version: str
    pid: int
    uid: int
    boot: str  # changes on every restart of supervisord, which discards all programs
    unavailable: dict[str, str]  # cgroup controllers that cannot be used, and why

    def to_dict(self) -> dict[str, Any]:
        return _fields(self)

    @classmethod
    def from_json(cls, text: str) -> Self:
        return cls(**_known_fields(cls, json.loads(text)))


@dataclass(frozen=True, slots=True)
class PluginInfo:
    """The plugin's swarmd version and the settings that it supports."""

    version: str
    settings: frozenset[str]

    @classmethod
    def current(cls, version: str) -> Self:
        return cls(version, frozenset(entry.name for entry in fields(ProgramSettings)))

    def to_json(self) -> str:
        return json.dumps({"version": self.version, "settings": sorted(self.settings)})

    @classmethod
    def from_json(cls, text: str) -> Self:
        received = json.loads(text)
        return cls(received["version"], frozenset(received["settings"]))


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """The programs that changed since a sequence number, or all of them if `whole` is set."""

    boot: str
    number: int
    whole: bool
    programs: list[ProgramStatus]
    shortage: str = ""  # why no task can start
    sockets: list[HeldSocket] = field(default_factory=list)  # all of them
    stuck: list[str] = field(default_factory=list)  # describes the processes that cannot be ended

    def to_json(self, **extensions: object) -> str:
        programs = [status.to_dict() for status in self.programs]
        return json.dumps(_non_default_fields(self) | {"programs": programs} | extensions)

    @classmethod
    def from_json(cls, text: str) -> Self:
        received = json.loads(text)
        programs = [ProgramStatus.from_dict(status) for status in received["programs"]]
        sockets = [HeldSocket(*entry) for entry in received.get("sockets", ())]
        nested: dict[str, Any] = {"programs": programs, "sockets": sockets}
        return cls(**_known_fields(cls, received) | nested)


@functools.cache
def _defaults(kind: Any) -> dict[str, Any]:
    """Return the default of each field, or MISSING. Cached, because every start needs it."""
    return {
        entry.name: entry.default if entry.default_factory is MISSING else entry.default_factory()
        for entry in fields(kind)
    }


def _fields(message: Any) -> dict[str, Any]:
    # The deep copy in dataclasses.asdict would take a third of the time to start 1,000 tasks.
    return {name: getattr(message, name) for name in _defaults(message.__class__)}


def _non_default_fields(message: Any) -> dict[str, Any]:
    """Return the fields that differ from their default or have none."""
    return {
        name: value
        for name, default in _defaults(message.__class__).items()
        if (value := getattr(message, name)) != default
    }


def _known_fields(kind: Any, received: Mapping[str, Any]) -> dict[str, Any]:
    """Return the received fields that this version defines."""
    known = _defaults(kind)
    return {name: value for name, value in received.items() if name in known}


def link_user(settings: ProgramSettings) -> User | None:
    """Return the user who may follow untrusted links for a task, if any.

    A sandboxed task has fewer rights than its user, and could direct its output out of the sandbox.
    """
    if settings.uid == 0 or settings.sandbox:
        return None
    return User(settings.uid, settings.gid, tuple(settings.groups))
