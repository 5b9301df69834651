"""Reads compose files, fills them in, checks and merges them into one project, for stack.py."""

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from typing import Any, Final

from swarmd.api.networks import NODES
from swarmd.ctl.compose import env_file, variables, yaml_reader
from swarmd.ctl.compose.dotenv import add_dotenv_hint, dotenv_hint
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.merging import merge
from swarmd.ctl.compose.schema import FILE, VERSIONS
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.compose.validators import Diagnostics

LATEST_VERSION: Final = VERSIONS[-1]


@dataclass(frozen=True, slots=True)
class LoadContext:
    """The directory of the files, and the cluster that they are read for.

    Paths in them count from `directory`; `read` raises OSError.
    """

    directory: PurePath
    environment: Mapping[str, str]
    read: Callable[[Path], bytes]
    network_drivers: AbstractSet[str] = frozenset()
    """The drivers with which nodes of the cluster carry networks between them."""
    process_nodes_have_overlay: bool = True
    """Whether every node that runs host processes carries networks."""

    @property
    def has_overlay(self) -> bool:
        """Whether containers are attached to networks, and ports open on all nodes."""
        return bool(self.network_drivers)

    @property
    def attaches_host_processes(self) -> bool:
        """Whether host processes are attached too, without being asked."""
        return self.network_drivers == {NODES} and self.process_nodes_have_overlay

    def path(self, text: str) -> Path:
        return Path(self.directory, text)

    def read_referenced_file(self, text: str, place: KeyPath) -> bytes:
        """Read a file that a compose file names; raises ComposeError."""
        try:
            data = self.read(self.path(text))
        except (OSError, ValueError) as error:
            why = error.strerror if isinstance(error, OSError) and error.strerror else error
            named = excerpt(str(self.path(text)))
            raise ComposeError(f"cannot read {named}: {why}", place) from error
        if len(data) > MAX_FILE_BYTES:
            raise ComposeError(f"{excerpt(str(self.path(text)))} is too long", place)
        return data


def read_file(path: Path) -> bytes:
    """A file's contents; of one that is too large, just enough to see that."""
    with path.open("rb") as file:
        return file.read(MAX_FILE_BYTES + 1)


@dataclass(frozen=True, slots=True)
class Project:
    """The merged files in canonical form, and the keys that have no effect."""

    value: dict[str, Any]
    sources: tuple[yaml_reader.Document, ...]
    notices: tuple[str, ...] = ()
    unset: variables.Unset = field(default_factory=list)
    """Unset variables, each with the place that uses it."""

    def section(self, name: str) -> dict[str, dict[str, Any]]:
        found: dict[str, dict[str, Any]] = self.value.get(name, {})
        return found

    def locate(self, error: ComposeError) -> ComposeError:
        """The error with the file and line of its place; of several files, the last that fits."""
        place = error.key_path
        if len(self.sources) > 1:  # which entry of a merged list came from where is not known
            place = tuple(itertools.takewhile(lambda one: isinstance(one, str), place))
        source = max(reversed(self.sources), key=lambda one: len(one.nearest(place)))
        return _located(error, source.name, source.line(place) if place else 0, self.unset)


def _located(error: ComposeError, file: str, line: int, unset: variables.Unset) -> ComposeError:
    """The error with its line, and the unset variables there."""
    names = dict.fromkeys(name for name, where in unset if where == error.key_path)
    reason = "; ".join([error.reason, *(f"{name} is not set" for name in names)])
    return ComposeError(reason, error.key_path, file=file, line=line)


def load(
    files: Sequence[tuple[str, bytes]], around: LoadContext, *, interpolate: bool = True
) -> Project:
    """The project of these files, each a name and its bytes; raises ComposeError."""
    notes = Diagnostics()
    sources = tuple(yaml_reader.read(name, data) for name, data in files)
    unset: variables.Unset = []
    with add_dotenv_hint(around):
        values = [_one(source, around, notes, unset, interpolate=interpolate) for source in sources]
    versions = [one["version"] for one in values]
    if len(set(versions)) > 1:
        raise ComposeError(f"the files are of different versions: {', '.join(versions)}")
    merged = values[0]
    for other in values[1:]:
        merged = merge(merged, other)
    more = filter(None, [dotenv_hint(around, notes.unset)])
    return Project(merged, sources, (*_notices(notes), *more), unset)


def _one(
    source: yaml_reader.Document,
    around: LoadContext,
    notes: Diagnostics,
    unset: variables.Unset,
    *,
    interpolate: bool,
) -> dict[str, Any]:
    value = source.value
    try:
        _check_version(value)
        if interpolate:
            known = len(unset)
            value = variables.interpolate(value, around.environment, unset)
            for name, place in unset[known:]:
                notes.unset.setdefault(name, f"{source.name}:{source.line(place)}")
        found = FILE.read(value, (), notes)
        for name, service in found.get("services", {}).items():
            _set_environment(service, around, ("services", name))
    except ComposeError as error:
        if error.file:
            raise
        raise _located(error, source.name, source.line(error.key_path), unset) from error
    given = "" if found.get("version") == "3" else found.get("version")
    return {**found, "version": given or LATEST_VERSION}


def _check_version(value: Any) -> None:
    """Checked first, as the other errors of an older format's file would only confuse."""
    version = value.get("version", LATEST_VERSION) if isinstance(value, dict) else LATEST_VERSION
    if isinstance(version, str) and version not in VERSIONS:
        raise ComposeError(
            f"the format {excerpt(version)!r} is not supported: use version 3 to {LATEST_VERSION}, or none",
            ("version",),
        )


def _set_environment(service: dict[str, Any], around: LoadContext, place: KeyPath) -> None:
    """Merge env files and `environment`; a name without a value takes the caller's."""
    found: dict[str, str | None] = {}
    for index, one in enumerate(service.pop("env_file", ())):
        try:
            data = around.read_referenced_file(one["path"], (*place, "env_file", index))
        except ComposeError as error:
            if one.get("required", True) or not isinstance(error.__cause__, FileNotFoundError):
                raise
        else:
            found |= env_file.parse(str(around.path(one["path"])), data, around.environment)
    found |= service.get("environment", {})
    if found:
        service["environment"] = {
            name: around.environment.get(name) if value is None else value
            for name, value in found.items()
        }


def _notices(notes: Diagnostics) -> Iterable[str]:
    """A warning for each unset variable, and for each key that has no effect."""
    for name, where in notes.unset.items():
        yield f"{where}: {name} is not set: filled in with nothing"
    for key, places in sorted(notes.ignored.items()):
        owners = dict.fromkeys(str(place[1]) for place in places if len(place) > 1)
        whose = f" ({', '.join(map(excerpt, owners))})" if owners else ""
        yield f"ignoring unsupported option {key}{whose}"
