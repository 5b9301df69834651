"""Convert a unit's user, privileges, environment and resource limits."""

import math
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from swarmd.ctl.importers import systemd_syntax as syntax
from swarmd.ctl.importers.directives import Section, UnsupportedValueError
from swarmd.ctl.importers.draft import byte_size, ulimit
from swarmd.ctl.importers.placeholders import render_templates
from swarmd.ctl.importers.systemd_command import VARIABLE_NAME
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.rules import labels
from swarmd.rules.runtime import capabilities
from swarmd.rules.settings.options import OPTIONS

_SIZE_LIMITS: Final = ("FSIZE", "DATA", "STACK", "CORE", "RSS", "AS", "MEMLOCK", "MSGQUEUE")
_OTHER_LIMITS: Final = ("NOFILE", "NPROC", "SIGPENDING", "RTPRIO", "NICE", "CPU", "RTTIME")
_ALL_CAPABILITIES: Final = frozenset(capabilities.NAMES)
_IMPLIED_DROPS: Final = {
    "ProtectClock": {"CAP_SYS_TIME", "CAP_WAKE_ALARM"},
    "ProtectKernelLogs": {"CAP_SYSLOG"},
    "ProtectKernelModules": {"CAP_SYS_MODULE"},
}
_IMPLY_NO_NEW_PRIVILEGES: Final = ("PrivateDevices", "ProtectKernelTunables")
_UNLIMITED: Final = -1


def user(unit: Unit) -> str | None:
    """Return `user` or `user:group`, or None for a system service that names neither."""
    section = unit.service
    if unit.account:
        return unit.account.pw_name
    name, group = (section.parse(partial(_account_name, unit), key) for key in ("User", "Group"))
    if section.parse(syntax.boolean, "DynamicUser"):
        name = name or "nobody"
        text = f"is not converted: the service runs as {name}, who must exist"
        if section.peek("StateDirectory", "CacheDirectory", "LogsDirectory"):
            text += "; move its existing directories out of /var/*/private and change their owner"
        section.warn(section.peek("DynamicUser")[-1], text)
    return f"{name or 'root'}:{group}" if group else name


def _account_name(unit: Unit, text: str) -> str:
    name = unit.expand(text)
    if not re.fullmatch(r"[^:/#;]+", name):
        raise ValueError(f"invalid user or group name {name!r}")
    return name


def privileges(unit: Unit, *, is_root: bool) -> dict[str, Any]:
    """Return the Compose keys for groups, capabilities and no-new-privileges."""
    section = unit.service
    bounding = _capability_set(section, "CapabilityBoundingSet", _ALL_CAPABILITIES)
    for key, dropped in _IMPLIED_DROPS.items():
        if section.parse(syntax.boolean, key):
            bounding -= dropped
            text = f"is partly converted: it only drops {' and '.join(sorted(dropped))}"
            section.warn(section.peek(key)[-1], text)
    if section.parse(syntax.boolean, "PrivateDevices"):
        bounding -= {"CAP_MKNOD", "CAP_SYS_RAWIO"}
    ambient, groups = frozenset[str](), []
    no_new_privileges = section.parse(syntax.boolean, "NoNewPrivileges")
    if not unit.account:  # a user's systemd instance cannot grant anything
        ambient = _capability_set(section, "AmbientCapabilities", frozenset()) & bounding
        groups = [group for _, group in unit.take_words("SupplementaryGroups")]
        no_new_privileges = section.parse(syntax.boolean, "DynamicUser") or no_new_privileges
    if not is_root and any(section.parse(syntax.boolean, key) for key in _IMPLY_NO_NEW_PRIVILEGES):
        no_new_privileges = True
    return {
        "group_add": list(dict.fromkeys(groups)),
        "security_opt": ["no-new-privileges:true"] if no_new_privileges else None,
        # cap_add grants a capability, so it cannot be used merely to keep one in the bounding set.
        "cap_add": sorted(ambient),
        "cap_drop": ["ALL"] if bounding == ambient else sorted(_ALL_CAPABILITIES - bounding),
    }


def _capability_set(section: Section, key: str, initial: frozenset[str]) -> frozenset[str]:
    """Merge assignments: a list adds, `~list` removes, and an empty or first list replaces."""
    result = initial
    for directive in section.consume(key):
        is_inverted = directive.value.startswith("~")
        with section.converting(directive):
            names = frozenset(syntax.words(directive.value.removeprefix("~").upper()))
            if unknown := names - _ALL_CAPABILITIES:
                raise ValueError(f"unknown capability {min(unknown)!r}")
        if not names or result == initial:
            result = _ALL_CAPABILITIES - names if is_inverted else names
        else:
            result = result - names if is_inverted else result | names
    return result


def working_directory(unit: Unit) -> tuple[str | None, list[str]]:
    """Return `working_dir`, or else shell lines that enter an optional or home directory."""
    value = unit.service.parse(partial(unit.expand, templated=True), "WorkingDirectory")
    if not value:
        return render_templates(unit.account.pw_dir) if unit.account else None, []
    if value.startswith("/"):
        return render_templates(value), []
    path = value.removeprefix("-")
    if path != "~" and not path.startswith("/"):
        raise unit.service.peek("WorkingDirectory")[-1].error("must be an absolute path or ~")
    line = "cd" if path == "~" else f"cd {shlex.quote(path)}"
    return None, [line if path == value else f"{line} 2>/dev/null || :"]


def environment(unit: Unit, defaults: Mapping[str, str]) -> dict[str, str]:
    variables = dict(defaults)
    for directive in unit.service.take_list("Environment"):
        with unit.service.converting(directive):
            for word in syntax.raw_words(directive.value):
                if syntax.has_unknown_escape(word):
                    text = "has an invalid escape; the rest of the line is ignored, as in systemd"
                    unit.service.warn(directive, text)
                    break
                assignment = unit.expand(syntax.unquote(word), templated=True)
                name, equals, value = assignment.partition("=")
                if equals and VARIABLE_NAME.fullmatch(name):
                    variables[name] = value
                else:
                    text = "has an item that is not NAME=value; it is ignored, as in systemd"
                    unit.service.warn(directive, text)
    return {name: render_templates(value) for name, value in variables.items()}


def options(unit: Unit) -> dict[str, str | None]:
    """Return the labels for the umask, priority and environment files."""
    section = unit.service
    umask = section.parse(syntax.mode, "UMask")
    nice = section.parse(partial(_adjustment, unit, -20, 19), "Nice")
    return {
        labels.UMASK: None if umask is None else f"{umask & 0o777:03o}",
        OPTIONS["nice"].label: None if nice is None else str(nice),
        OPTIONS["node_env_file"].label: ",".join(_environment_files(unit)) or None,
    }


def oom_score(unit: Unit) -> int | None:
    return unit.service.parse(partial(_adjustment, unit, -1000, 1000), "OOMScoreAdjust")


def _adjustment(unit: Unit, minimum: int, maximum: int, text: str) -> int:
    value = syntax.integer(text, minimum, maximum)
    if value < 0 and unit.account:
        raise UnsupportedValueError("a user unit is not permitted to set a negative value")
    return value


def _environment_files(unit: Unit) -> Iterator[str]:
    section = unit.service
    for directive in section.take_list("EnvironmentFile"):
        with section.converting(directive):
            path = unit.expand(directive.value)
            if "," in path or not path.startswith(("/", "-/")):
                raise UnsupportedValueError("the path must be absolute and contain no comma")
            if unit.account:
                section.warn(directive, "is read with the node's privileges instead of the user's")
            if re.match("-?(/var)?/(run|tmp)/", path) and section.peek("ExecStartPre"):
                section.warn(directive, "is read only once, before ExecStartPre runs")
            OPTIONS["node_env_file"].type.parse(path)
            yield path


def ulimits(section: Section) -> dict[str, Any]:
    return {
        name.lower(): section.parse(partial(_ulimit, name), f"Limit{name}")
        for name in (*_OTHER_LIMITS, *_SIZE_LIMITS)
    }


def _ulimit(name: str, text: str) -> int | dict[str, int]:
    values = [_limit_value(name, part) for part in text.split(":", 1)]
    soft, hard = values[0], values[-1]
    if hard != _UNLIMITED and not 0 <= soft <= hard:
        raise ValueError("the soft limit exceeds the hard limit")
    return ulimit(soft, hard)


def _limit_value(name: str, text: str) -> int:
    if text == "infinity":
        # The kernel rejects an unlimited number of files. This is its default maximum.
        return 1 << 20 if name == "NOFILE" else _UNLIMITED
    if name in _SIZE_LIMITS:
        return syntax.size(text)
    if name == "CPU":
        return math.ceil(syntax.seconds(text))
    if name == "RTTIME":
        return round(syntax.seconds(text, "us") * 1e6)
    if name == "NICE" and text.startswith(("+", "-")):
        return 20 - syntax.integer(text, -20, 19)
    return syntax.integer(text)


def resource_limits(section: Section) -> dict[str, Any]:
    cpus = section.parse(syntax.percentage, "CPUQuota")
    memory_key = "MemoryMax" if section.take("MemoryMax") else "MemoryLimit"
    if (memory := section.take(memory_key)) and memory.value.endswith("%"):
        section.warn(memory, "is converted to a fixed size based on this host's memory")
    return {
        "cpus": f"{cpus:g}" if cpus else None,
        "memory": section.parse(_memory, memory_key),
        "pids": section.parse(_task_count, "TasksMax"),
    }


def _memory(text: str) -> str | None:
    if text == "infinity":
        return None
    if text.endswith("%"):
        pages = int(os.sysconf("SC_PHYS_PAGES") * syntax.percentage(text))
        return byte_size(pages * os.sysconf("SC_PAGE_SIZE"))
    if not (count := syntax.size(text)):
        raise ValueError("must be greater than 0")
    return byte_size(count)


def _task_count(text: str) -> int | None:
    if text.endswith("%"):
        raise UnsupportedValueError("set deploy.resources.limits.pids to a number instead")
    return None if text == "infinity" else syntax.integer(text, 1)
