"""Load Compose files into a project: parse, interpolate, validate and merge them."""

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from typing import Any, Final

from swarmd import api
from swarmd.api.networks import NODES
from swarmd.api.settings.spec_defaults import Kept, Source
from swarmd.ctl.compose import defaults, env_file, variables, yaml_reader
from swarmd.ctl.compose.dotenv import add_dotenv_hint, dotenv_hint
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.merging import discard, drop_emptied_options, merge
from swarmd.ctl.compose.schema import FILE, VERSIONS
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.compose.validators import Diagnostics

LATEST_VERSION: Final = VERSIONS[-1]


@dataclass(frozen=True, slots=True)
class LoadContext:
    """The local environment and cluster capabilities that Compose files are loaded with.

    Relative paths are resolved against `directory`. `read` raises OSError on failure.
    """

    directory: PurePath
    environment: Mapping[str, str]
    read: Callable[[Path], bytes]
    network_drivers: AbstractSet[str] = frozenset()
    """The overlay network drivers that the cluster's nodes support."""
    process_nodes_have_overlay: bool = True
    """Whether every node that runs host processes supports overlay networks."""
    existing_drivers: Mapping[str, str] = field(default_factory=dict)
    """The drivers of the cluster's overlay networks, by network name."""
    deployed: Mapping[str, api.ServiceSpec] = field(default_factory=dict)
    """The stack's current services, by Compose name. They keep using overlays that they have."""
    as_compose: bool = False
    """Whether the command is `deploy`, which follows Compose and not `docker stack`."""
    source: Source = Source.OTHER
    """The command whose defaults apply."""
    kept: Kept | None = None
    """The defaults that the stack keeps."""
    internal_networks: AbstractSet[str] = frozenset()
    """The names of the cluster's internal networks."""
    is_only_node: bool = False
    """Whether the client runs on the cluster's only node, so that its paths are the node's."""

    @property
    def has_overlay(self) -> bool:
        """Whether overlay networks and the routing mesh are available."""
        return bool(self.network_drivers)

    @property
    def attaches_host_processes(self) -> bool:
        """Whether host processes are attached to overlay networks by default."""
        return self.network_drivers == {NODES} and self.process_nodes_have_overlay

    def path(self, text: str) -> Path:
        return Path(self.directory, text)

    def read_referenced_file(self, text: str, key_path: KeyPath) -> bytes:
        """Read a file that a Compose file refers to, or raise ComposeError."""
        try:
            data = self.read(self.path(text))
        except (OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) and error.strerror else error
            path = excerpt(str(self.path(text)))
            raise ComposeError(f"cannot read {path}: {reason}", key_path) from error
        if len(data) > MAX_FILE_BYTES:
            raise ComposeError(f"{excerpt(str(self.path(text)))} is too long", key_path)
        return data


def read_file(path: Path) -> bytes:
    """Read a file, stopping one byte past the size limit so that callers can detect an excess."""
    with path.open("rb") as file:
        return file.read(MAX_FILE_BYTES + 1)


@dataclass(frozen=True, slots=True)
class Project:
    """The merged Compose files in canonical form, with their sources and warnings."""

    value: dict[str, Any]
    sources: tuple[yaml_reader.Document, ...]
    notices: tuple[str, ...] = ()
    unset: variables.Unset = field(default_factory=list)
    """The unset variables, with the key path of each use."""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    env_files: tuple[Path, ...] = ()
    """The absolute path of every declared `env_file`, including those of inactive profiles."""

    def placeholders(self, key_path: KeyPath = ()) -> dict[str, str]:
        """Map the values that were substituted at or below a key path to their `${NAME}`."""
        result: dict[str, str] = {}
        for source in self.sources:
            result |= variables.placeholders(source.value, key_path, self.environment)
        return result

    def section(self, name: str) -> dict[str, dict[str, Any]]:
        section: dict[str, dict[str, Any]] = self.value.get(name, {})
        return section

    def locate(self, error: ComposeError) -> ComposeError:
        """Add a file and line to the error, using the last file that best matches its key path."""
        key_path = error.key_path
        if len(self.sources) > 1:  # indexes in a merged list do not correspond to any one file
            key_path = tuple(itertools.takewhile(lambda key: isinstance(key, str), key_path))
        source = max(reversed(self.sources), key=lambda document: len(document.nearest(key_path)))
        line = source.line(key_path) if key_path else 0
        return _with_location(error, source.name, line, self.unset, self.placeholders(key_path))


def _with_location(
    error: ComposeError,
    file: str,
    line: int,
    unset: variables.Unset,
    placeholders: Mapping[str, str],
) -> ComposeError:
    """Copy the error, adding its location and any unset variables used in the value."""
    names = dict.fromkeys(name for name, location in unset if location == error.key_path)
    reason = "; ".join([error.reason, *(f"{name} is not set" for name in names)])
    return ComposeError(variables.hide(reason, placeholders), error.key_path, file=file, line=line)


def load(
    files: Sequence[tuple[str, bytes]], context: LoadContext, *, interpolate: bool = True
) -> Project:
    """Load a project from `(name, contents)` pairs, or raise ComposeError."""
    sources = tuple(yaml_reader.read(name, data) for name, data in files)
    return load_documents(sources, context, interpolate=interpolate)


def load_documents(
    sources: tuple[yaml_reader.Document, ...], context: LoadContext, *, interpolate: bool = True
) -> Project:
    """Load a project from parsed files, which stay unchanged, or raise ComposeError."""
    diagnostics = Diagnostics()
    unset: variables.Unset = []
    with add_dotenv_hint(context):
        values = [
            _load_document(
                source, context, diagnostics, unset, later=sources[index:], interpolate=interpolate
            )
            for index, source in enumerate(sources, 1)
        ]
    merged = values[0]
    for other in values[1:]:
        merged = merge(merged, other)
    diagnostics.notices += (
        _apply_profiles(merged.get("services", {}), context) if interpolate else []
    )
    hints = filter(None, [] if context.as_compose else [dotenv_hint(context, diagnostics.unset)])
    notices = (*_format_warnings(diagnostics), *hints)
    env_files = tuple(dict.fromkeys(diagnostics.env_files))
    project = Project(merged, sources, notices, unset, context.environment, env_files)
    try:
        if interpolate:
            defaults.apply(merged)
    except ComposeError as error:
        raise project.locate(error) from error
    return project


def _load_document(
    source: yaml_reader.Document,
    context: LoadContext,
    diagnostics: Diagnostics,
    unset: variables.Unset,
    *,
    later: Sequence[yaml_reader.Document],
    interpolate: bool,
) -> dict[str, Any]:
    value = source.value
    try:
        _check_version(value)
        if interpolate:
            previous_count = len(unset)
            value = variables.interpolate(
                value, context.environment, unset, as_compose=context.as_compose
            )
            for name, key_path in unset[previous_count:]:
                diagnostics.unset.setdefault(name, f"{source.name}:{source.line(key_path)}")
        canonical = FILE.read(value, (), diagnostics)
        diagnostics.env_files += (
            context.path(entry["path"])
            for service in canonical.get("services", {}).values()
            for entry in service.get("env_file", ())
        )
        drop_emptied_options(canonical, source.replaced)
        for key_path in (path for document in later for path in document.replaced):
            discard(canonical, key_path)
            diagnostics.forget(key_path)
        for name, service in canonical.get("services", {}).items():
            _set_environment(service, context, ("services", name), diagnostics)
    except ComposeError as error:
        if error.file:
            raise
        used = variables.placeholders(source.value, error.key_path, context.environment)
        raise _with_location(
            error, source.name, source.line(error.key_path), unset, used
        ) from error
    version = "" if canonical.get("version") == "3" else canonical.get("version")
    return {**canonical, "version": version or LATEST_VERSION}


def _apply_profiles(services: dict[str, Any], context: LoadContext) -> list[str]:
    """Remove the services whose profiles are all inactive, and return a warning for each."""
    active = {name.strip() for name in context.environment.get("COMPOSE_PROFILES", "").split(",")}
    warnings = []
    for name, service in list(services.items()):
        profiles = service.pop("profiles", ())
        if profiles and active.isdisjoint(("*", *profiles)):
            del services[name]
            warnings.append(f"skipping service {name}: COMPOSE_PROFILES has none of its profiles")
    return warnings


def _check_version(value: Any) -> None:
    """Reject unsupported versions early, since validating them would produce confusing errors."""
    version = value.get("version", LATEST_VERSION) if isinstance(value, dict) else LATEST_VERSION
    if isinstance(version, str) and version not in VERSIONS:
        raise ComposeError(
            f"version {excerpt(version)!r} is not supported: use 3 to {LATEST_VERSION}, or omit it",
            ("version",),
        )


def _set_environment(
    service: dict[str, Any], context: LoadContext, key_path: KeyPath, diagnostics: Diagnostics
) -> None:
    """Merge `env_file` into `environment`. Names without a value inherit the caller's value."""
    environment: dict[str, str | None] = {}
    for index, entry in enumerate(service.pop("env_file", ())):
        try:
            data = context.read_referenced_file(entry["path"], (*key_path, "env_file", index))
        except ComposeError as error:
            if entry.get("required", True) or not isinstance(error.__cause__, FileNotFoundError):
                raise
        else:
            path, is_raw = str(context.path(entry["path"])), "format" in entry
            values = env_file.parse(path, data, context.environment, is_raw=is_raw)
            diagnostics.notices += () if is_raw else env_file.find_warnings(path, values)
            environment |= values
    environment |= service.get("environment", {})
    if environment:
        service["environment"] = {
            name: context.environment.get(name) if value is None else value
            for name, value in environment.items()
        }


def _format_warnings(diagnostics: Diagnostics) -> Iterable[str]:
    """Yield each warning once."""
    for name, location in diagnostics.unset.items():
        yield f"{location}: {name} is not set: using an empty string"
    yield from dict.fromkeys(diagnostics.notices)
    for key, key_paths in sorted(diagnostics.ignored.items()):
        owners = dict.fromkeys(str(key_path[1]) for key_path in key_paths if len(key_path) > 1)
        suffix = f" ({', '.join(map(excerpt, owners))})" if owners else ""
        yield f"ignoring unsupported option {key}{suffix}"
