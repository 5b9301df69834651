"""Convert a unit's directories and its view of the file system, as in systemd.exec(5).

Each directive becomes rules for paths. In both systemd and swarmd, the deepest rule applies. They
differ below a hidden or replaced directory: swarmd exposes the host's path there, and systemd does
not. Such rules are removed.
"""

import enum
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import PurePosixPath
from typing import Any, Final

from swarmd.ctl.importers import systemd_syntax as syntax
from swarmd.ctl.importers.directives import Directive, UnsupportedValueError
from swarmd.ctl.importers.placeholders import render_templates
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.rules.settings.options import OPTIONS


class _Kind(enum.IntEnum):
    """The effect of a rule. Of several rules for one path, the first kind applies."""

    HIDDEN = enum.auto()
    BIND = enum.auto()
    PRIVATE = enum.auto()  # replaced by private_tmp or private_devices
    TMPFS = enum.auto()
    READ_ONLY = enum.auto()
    WRITABLE = enum.auto()
    SHARED = enum.auto()  # kept visible by another option, such as state_directory


_PATH_LISTS: Final = (
    ("ReadWrite", _Kind.WRITABLE, "writable_path"),
    ("ReadOnly", _Kind.READ_ONLY, "read_only_path"),
    ("Inaccessible", _Kind.HIDDEN, "hidden_path"),
)
_DIRECTORY_ROOTS: Final = {
    "Runtime": "%t",
    "State": "%S",
    "Cache": "%C",
    "Logs": "%L",
    "Configuration": "%E",
}
_HOMES: Final = "/home /root /run/user"
# The optional paths that each value of a directive stands for.
_PRESETS: Final[Mapping[str, Mapping[str, Mapping[_Kind, str]]]] = {
    "ProtectSystem": {
        "yes": {_Kind.READ_ONLY: "/usr /boot /efi"},
        "full": {_Kind.READ_ONLY: "/usr /boot /efi /etc"},
        "strict": {_Kind.WRITABLE: _HOMES},  # systemd leaves these to ProtectHome=
    },
    "ProtectHome": {
        "yes": {_Kind.HIDDEN: _HOMES},
        "read-only": {_Kind.READ_ONLY: _HOMES},
        "tmpfs": {_Kind.TMPFS: _HOMES},
    },
    "PrivateTmp": {"yes": {_Kind.PRIVATE: "/tmp /var/tmp"}},  # noqa: S108 - defined by systemd
    "PrivateDevices": {"yes": {_Kind.PRIVATE: "/dev", _Kind.SHARED: "/dev/mqueue /dev/shm"}},
    "ProtectControlGroups": {"yes": {_Kind.READ_ONLY: "/sys/fs/cgroup"}},
    "ProtectKernelTunables": {
        "yes": {
            _Kind.READ_ONLY: "/proc/acpi /proc/bus /proc/fs /proc/irq /proc/latency_stats"
            " /proc/mtrr /proc/scsi /proc/sys /proc/sysrq-trigger /sys",
            _Kind.HIDDEN: "/proc/kallsyms /proc/kcore",
            _Kind.WRITABLE: "/sys/fs/cgroup",
        }
    },
}
_DYNAMIC_USER: Final = {"ProtectSystem": "strict", "ProtectHome": "read-only", "PrivateTmp": "yes"}
_TMPFS_DEFAULTS: Final = ("mode=755", "exec")
# In a mount spec, mode 0 means the default, 1777.
_TMPFS_OPTION: Final = re.compile(
    r"r[ow]|(no)?exec|mode=(?!0+$)[0-7]{1,4}|size=[0-9]{1,9}[kKmMgG]?|[ug]id=[0-9]{1,9}"
)


@dataclass(frozen=True)
class _Rule:
    kind: _Kind
    path: str
    directive: Directive
    is_optional: bool = False
    is_read_only: bool = False
    source: str = ""
    tmpfs_options: tuple[str, ...] = _TMPFS_DEFAULTS

    @cached_property
    def real_path(self) -> PurePosixPath:
        """The path with this host's symlinks resolved, so that /var/run equals /run."""
        return PurePosixPath(os.path.realpath(self.path))

    @property
    def is_mount(self) -> bool:
        """Whether the path exists even if its parent directory is replaced."""
        return bool(self.source) or self.kind in (_Kind.PRIVATE, _Kind.TMPFS, _Kind.SHARED)

    @property
    def replaces_content(self) -> bool:
        return self.kind < _Kind.READ_ONLY and self.source != self.path


class FileSystem:
    """The converted file system settings of a unit."""

    def __init__(self, unit: Unit) -> None:
        self._unit = unit
        self._rules: list[_Rule] = []
        self._presets: dict[str, str] = {}
        self._options: dict[str, str] = {}
        self.environment: dict[str, str] = {}
        rules = [*self._preset_rules(), *_listed_paths(unit), *_binds(unit), *_tmpfs_mounts(unit)]
        for kind in _DIRECTORY_ROOTS:
            rules += self._directories(kind)
        self._mount_points = {rule.real_path for rule in rules if rule.is_mount}
        for rule in sorted(rules, key=lambda rule: (rule.real_path, rule.kind, rule.is_optional)):
            with unit.service.converting(rule.directive):
                self._add(rule)

    @property
    def has_state(self) -> bool:
        return "state_directory" in self._options

    def hides(self, path: str) -> bool:
        """Return whether the service sees something other than the host's file at `path`."""
        parents = self._covering(PurePosixPath(os.path.realpath(path)))
        return bool(parents) and parents[-1].replaces_content

    def labels(self) -> dict[str, str]:
        values = dict(self._options)
        for key, option in (("PrivateTmp", "private_tmp"), ("PrivateDevices", "private_devices")):
            if key in self._presets:
                values[option] = "true"
        for _, kind, option in _PATH_LISTS:
            paths = (f"-{rule.path}" if rule.is_optional else rule.path for rule in self._of(kind))
            values[option] = ",".join(paths)
        return {OPTIONS[option].label: value for option, value in values.items() if value}

    def compose_keys(self) -> dict[str, Any]:
        return {
            "read_only": self._is_strict or None,
            "volumes": [
                {
                    "type": "bind",
                    "source": render_templates(rule.source),
                    "target": render_templates(rule.path),
                    "read_only": rule.is_read_only or None,
                }
                for rule in self._of(_Kind.BIND)
            ],
            "tmpfs": [
                f"{render_templates(rule.path)}:{','.join(rule.tmpfs_options)}"
                + (",ro" if rule.is_read_only else "")
                for rule in self._of(_Kind.TMPFS)
            ],
        }

    @property
    def _is_strict(self) -> bool:
        return self._presets.get("ProtectSystem") == "strict"

    def _of(self, kind: _Kind) -> list[_Rule]:
        return [rule for rule in self._rules if rule.kind == kind]

    def _covering(self, path: PurePosixPath) -> list[_Rule]:
        return [rule for rule in self._rules if path.is_relative_to(rule.real_path)]

    def _preset_rules(self) -> Iterator[_Rule]:
        section = self._unit.service
        implied = _DYNAMIC_USER if section.parse(syntax.boolean, "DynamicUser") else {}
        for key, presets in _PRESETS.items():
            value = section.parse(partial(_preset_name, key), key)
            if key in implied and (not value or key == "ProtectSystem"):
                value = implied[key]
            if value:
                self._presets[key] = value
                directive = (section.peek(key) or section.peek("DynamicUser"))[-1]
                for kind, paths in presets[value].items():
                    rule = _Rule(kind, "", directive, True, kind in (_Kind.READ_ONLY, _Kind.TMPFS))
                    yield from (replace(rule, path=path) for path in paths.split())

    def _directories(self, kind: str) -> Iterator[_Rule]:
        """Convert StateDirectory= or a similar directive, and yield a rule for each directory."""
        unit, option = self._unit, f"{kind.lower()}_directory"
        root = unit.expand(_DIRECTORY_ROOTS[kind])
        names = dict(_directory_names(unit, f"{kind}Directory"))
        is_created = option in OPTIONS and not unit.account
        for name, directive in names.items():
            path = f"{root}/{name}"
            if is_created:
                yield _Rule(_Kind.SHARED, path, directive)
            else:
                text = f"is not created: make sure that the service's user can access {path}"
                unit.service.warn(directive, text)
                yield _Rule(_Kind.WRITABLE, path, directive, is_optional=True, source=path)
        if names and is_created:
            self._options[option] = ",".join(names)
            if (mode := unit.service.parse(syntax.mode, f"{kind}DirectoryMode")) is not None:
                self._options[f"{option}_mode"] = f"{mode:04o}"
        elif names:
            self.environment[option.upper()] = ":".join(f"{root}/{name}" for name in names)

    def _add(self, rule: _Rule) -> None:
        """Add a rule unless an earlier one overrides it. Parent directories must be added first."""
        parents = self._covering(rule.real_path)
        if parents and self._is_overridden(rule, parents[-1]):
            return
        is_root = rule.path == "/"
        if rule.kind == _Kind.WRITABLE and (is_root or not (parents or self._is_strict)):
            return  # It has no effect, but would require a node that runs as root.
        if is_root and rule.kind != _Kind.READ_ONLY:
            raise UnsupportedValueError("the root directory cannot be replaced")
        if rule.kind not in (_Kind.BIND, _Kind.TMPFS) and re.search(",| $", rule.path):
            if rule.kind == _Kind.HIDDEN or rule.is_optional:
                raise UnsupportedValueError(f"{rule.path!r} has a comma or ends with a space")
            rule = replace(rule, kind=_Kind.BIND, source=rule.path)
        self._rules.append(rule)

    def _is_overridden(self, rule: _Rule, parent: _Rule) -> bool:
        """Return whether `parent` overrides a rule. Report the rule if that may be unexpected."""
        is_same_path = rule.real_path == parent.real_path
        conflict = f"{rule.path} is covered by {parent.directive.key}"
        if parent.kind == _Kind.HIDDEN:
            if is_same_path or rule.kind == _Kind.HIDDEN:
                return True
            if rule.kind in (_Kind.SHARED, _Kind.PRIVATE):
                text = f"is partly converted: {rule.path} stays accessible"
                self._unit.service.warn(parent.directive, text)
                return False
        elif is_same_path:
            if rule.is_read_only:
                if parent.kind == _Kind.PRIVATE:
                    raise UnsupportedValueError(f"{conflict} and stays writable")
                self._rules[self._rules.index(parent)] = replace(parent, is_read_only=True)
            return True
        elif (
            parent.kind not in (_Kind.PRIVATE, _Kind.TMPFS) or rule.real_path in self._mount_points
        ):
            return False
        if rule.kind != _Kind.HIDDEN and rule.directive.key not in _PRESETS:
            self._unit.service.warn(rule.directive, f"has no effect: {conflict}")
        return True


def _preset_name(key: str, text: str) -> str | None:
    if text.lower() in syntax.FALSE:
        return None
    if text.lower() in syntax.TRUE or (key, text) == ("PrivateTmp", "disconnected"):
        return "yes"
    if key == "ProtectControlGroups" and text in ("private", "strict"):
        raise UnsupportedValueError("the service runs without a cgroup namespace; use yes")
    if text not in _PRESETS[key]:
        raise ValueError(f"invalid value {text!r}: use no, {', '.join(_PRESETS[key])}")
    return text


def _directory_names(unit: Unit, key: str) -> Iterator[tuple[str, Directive]]:
    for directive, item in unit.take_words(key):
        name, _, suffix = item.partition(":")
        name = name.rstrip("/")
        is_plain = name.isprintable() and not re.search(",|^ | $", name)
        if not is_plain or {"", ".", ".."} & set(name.split("/")):
            unit.service.warn(directive, f"is not converted: {item!r} is not a plain relative path")
            continue
        if suffix:
            unit.service.warn(directive, f"is converted without the symlink or flags {suffix!r}")
        yield name, directive


def _absolute(path: str) -> str:
    if not (path.startswith("/") and path.isprintable()) or ".." in path.split("/"):
        raise UnsupportedValueError(f"{path!r} is not a plain absolute path")
    return os.path.normpath("/" + path.lstrip("/"))


def _listed_paths(unit: Unit) -> Iterator[_Rule]:
    for name, kind, _ in _PATH_LISTS:
        keys = (f"{name}Paths", f"{name}Directories")
        for directive, item in unit.take_words(*keys, split=syntax.paths):
            with unit.service.converting(directive):
                # "+" is relative to RootDirectory=, which is not converted.
                path = _absolute(item.removeprefix("-").removeprefix("+"))
                yield _Rule(kind, path, directive, item.startswith("-"), kind == _Kind.READ_ONLY)


def _binds(unit: Unit) -> Iterator[_Rule]:
    for directive, item in unit.take_words("BindPaths", "BindReadOnlyPaths", split=syntax.paths):
        with unit.service.converting(directive):
            source, _, rest = item.removeprefix("-").partition(":")
            target, _, option = rest.partition(":")
            source, target = _absolute(source), _absolute(target or source)
            is_optional, is_read_only = item.startswith("-"), directive.key != "BindPaths"
            kind = _Kind.BIND
            if is_optional and source == target:
                kind = _Kind.READ_ONLY if is_read_only else _Kind.WRITABLE
            elif is_optional:
                unit.service.warn(directive, f"requires {source} to exist, despite its - prefix")
            if option not in ("", "rbind"):
                unit.service.warn(directive, f"is converted without the option {option!r}")
            yield _Rule(kind, target, directive, is_optional, is_read_only, source)


def _tmpfs_mounts(unit: Unit) -> Iterator[_Rule]:
    for directive, item in unit.take_words("TemporaryFileSystem", split=syntax.paths):
        path, _, text = item.partition(":")
        options = list[str](_TMPFS_DEFAULTS)
        for option in text.split(","):
            if _TMPFS_OPTION.fullmatch(option):
                options.append(option)
            elif option not in ("", "nodev", "nosuid"):
                unit.service.warn(directive, f"is converted without the option {option!r}")
        with unit.service.converting(directive):
            yield _Rule(_Kind.TMPFS, _absolute(path), directive, tmpfs_options=tuple(options))
