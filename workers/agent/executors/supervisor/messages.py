"""What the agent and the plugin in supervisord tell each other, as JSON.

supervisord keeps the plugin of the day it started, for weeks, while agents come and go. So either
side may be the older one:

- Settings are sent only where they differ from their default; the agent asks `getPlugin` for those
  that a plugin knows, and sends no task there that needs more.
- What a reader does not know, it passes over.
- Agents of 0.1.0 refuse a field that is new to them. The answers of `getInfo` and `changes`
  therefore get no further fields: new facts come by new calls, like `getPlugin`.

Standard library only: supervisord imports it too.
"""

import functools
import json
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields
from typing import Any, Final, Self


@dataclass(frozen=True, slots=True)
class Limits:
    """What a cgroup holds a task to; nought is no limit."""

    cpus: float = 0.0
    memory_bytes: int = 0
    pids: int = 0

    def controllers(self) -> list[str]:
        """The cgroup controllers that these limits need."""
        wanted = {"cpu": self.cpus, "memory": self.memory_bytes, "pids": self.pids}
        return [name for name, limit in wanted.items() if limit]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramSettings:
    """All that the plugin must know to run a task; everything in it is resolved."""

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
    started_mark: str  # a file made just before the only start
    log_bytes: int
    log_backups: int
    stop_signal: int
    grace_seconds: float
    stop_as_group: bool = False  # the stop signal; else the main process, then those it leaves
    credentials: str = ""  # the directory of its secrets and configs; goes when it ends
    stdin_open: bool = False
    no_new_privileges: bool = False
    oom_score_adj: int = 0
    rlimits: list[tuple[int, int, int]] = field(default_factory=list)  # resource, soft, hard
    mounts: list[tuple[str, str, bool]] = field(default_factory=list)  # source, target, read-only
    limits: Limits = field(default_factory=Limits)
    umask: int = 0o022
    nice: int | None = None
    capability_add: int = 0  # bit mask of ambient capabilities
    capability_drop: int = 0  # bit mask to remove from the bounding set
    runtime_directories: list[str] = field(default_factory=list)  # absolute paths
    runtime_directory_mode: int = 0o755
    notify: bool = False  # the program stays STARTING until it sends READY=1
    notify_timeout: float = 0.0  # 0 means no limit
    wait_for_children: bool = False

    def to_dict(self) -> dict[str, Any]:
        """What differs from the defaults; `limits` always, without which 0.1.0 refuses them."""
        return _changed(self) | {"limits": _changed(self.limits)}

    @classmethod
    def from_dict(cls, received: Mapping[str, Any]) -> Self:
        """Raises TypeError for a field that is missing."""
        limits = Limits(**_known(Limits, received.get("limits", {})))
        return cls(**_known(cls, received) | {"limits": limits})

    def unsupported_fields(self, known: frozenset[str]) -> list[str]:
        """The settings that this task needs, and a plugin that knows only those does not have."""
        return [name for name in _changed(self) if name not in known]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramStatus:
    """What became of a program. `ended` is said once nothing of it is left, and only then."""

    id: str
    namespec: str
    state: str  # in supervisord's words
    pid: int = 0
    started: bool = False
    ended: bool = False
    exit_code: int = 0  # 128 + signal where a signal ended it
    signal: int = 0
    out_of_memory: bool | str = False  # "own" limit or "host"; True from a plugin of 0.1.0
    failure: str = ""  # why it could not start
    started_at: float = 0.0
    ended_at: float = 0.0
    cgroups: list[str] = field(default_factory=list)  # the files that take a pid into its cgroups

    def to_dict(self) -> dict[str, Any]:
        return _fields(self)

    @classmethod
    def from_dict(cls, received: Mapping[str, Any]) -> Self:
        return cls(**_known(cls, received))


@dataclass(frozen=True, slots=True, kw_only=True)
class HostInfo:
    """What a supervisord says of itself."""

    version: str
    pid: int
    uid: int
    boot: str  # differs after each of its starts: what it ran before is gone
    unavailable: dict[str, str]  # cgroup controllers that cannot be used, and why

    def to_dict(self) -> dict[str, Any]:
        return _fields(self)

    @classmethod
    def from_json(cls, text: str) -> Self:
        return cls(**_known(cls, json.loads(text)))


@dataclass(frozen=True, slots=True)
class PluginInfo:
    """The plugin's swarmd version, and the settings that it knows."""

    version: str
    settings: frozenset[str]

    @classmethod
    def current(cls, version: str) -> Self:
        return cls(version, frozenset(one.name for one in fields(ProgramSettings)))

    def to_json(self) -> str:
        return json.dumps({"version": self.version, "settings": sorted(self.settings)})

    @classmethod
    def from_json(cls, text: str) -> Self:
        received = json.loads(text)
        return cls(received["version"], frozenset(received["settings"]))


_LATER: Final = frozenset(  # the settings that came after 0.1.0
    {
        *("stop_as_group", "umask", "nice", "capability_add", "capability_drop", "notify"),
        *("notify_timeout", "runtime_directories", "runtime_directory_mode", "wait_for_children"),
    }
)
FIRST_PLUGIN: Final = PluginInfo(  # it has no `getPlugin`
    "0.1.0", PluginInfo.current("").settings - _LATER
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """The programs that changed after a number, or all of them where `boot` is another."""

    boot: str
    number: int
    whole: bool
    programs: list[ProgramStatus]

    def to_json(self) -> str:
        programs = [status.to_dict() for status in self.programs]
        return json.dumps(_fields(self) | {"programs": programs})

    @classmethod
    def from_json(cls, text: str) -> Self:
        received = json.loads(text)
        programs = [ProgramStatus.from_dict(status) for status in received["programs"]]
        return cls(**_known(cls, received) | {"programs": programs})


@functools.cache
def _defaults(kind: Any) -> dict[str, Any]:
    """Return the default of each field, or MISSING. Cached, because every start needs it."""
    return {
        entry.name: entry.default if entry.default_factory is MISSING else entry.default_factory()
        for entry in fields(kind)
    }


def _fields(message: Any) -> dict[str, Any]:
    # dataclasses.asdict copies deeply: a third of what an agent does to start a thousand tasks.
    return {name: getattr(message, name) for name in _defaults(message.__class__)}


def _changed(message: Any) -> dict[str, Any]:
    """Return the fields that differ from their default or have none."""
    return {
        name: value
        for name, default in _defaults(message.__class__).items()
        if (value := getattr(message, name)) != default
    }


def _known(kind: Any, received: Mapping[str, Any]) -> dict[str, Any]:
    """The received fields that this version has."""
    known = _defaults(kind)
    return {name: value for name, value in received.items() if name in known}
