"""Load parsed Compose files into a project: interpolate, validate and merge them."""

import itertools
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path, PurePath
from typing import Any

from swarmd import api
from swarmd.api.networks import NODES
from swarmd.ctl.compose import commands, defaults, paths, variables, yaml_reader
from swarmd.ctl.compose.dotenv import add_dotenv_hint, dotenv_hint
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.loader import MISSING, Loader
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.compose.validators import Diagnostics, convert_at
from swarmd.rules.settings.spec_defaults import Kept, Source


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
    as_0_8: bool = False
    """Whether to read the files as 0.8.0 did, to find the values that would change since."""
    source: Source = Source.OTHER
    """The command whose defaults apply."""
    kept: Kept | None = None
    """The defaults that the stack keeps."""
    internal_networks: AbstractSet[str] = frozenset()
    """The names of the cluster's internal networks."""
    is_only_node: bool = False
    """Whether the client runs on the cluster's only node, so that its paths are the node's."""

    @property
    def follows_compose(self) -> bool:
        """Whether Compose's rules apply to env files, commands and merging."""
        return self.as_compose and not self.as_0_8

    @property
    def has_overlay(self) -> bool:
        """Whether overlay networks and the routing mesh are available."""
        return bool(self.network_drivers)

    @property
    def attaches_host_processes(self) -> bool:
        """Whether host processes are attached to overlay networks by default."""
        return self.network_drivers == {NODES} and self.process_nodes_have_overlay

    def path(self, text: str) -> Path:
        if text.startswith("~/") and "HOME" in self.environment:
            text = self.environment["HOME"] + text[1:]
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
    missing: dict[str, str] = field(default_factory=dict)
    """For `deploy`, the location of each unset variable that affects the stack."""
    operators: dict[tuple[str, str], str] = field(default_factory=dict)
    """The first unquoted shell operator of each command, by service and key."""
    inactive: list[str] = field(default_factory=list)
    """The services that are not in `value`, because none of their profiles is active."""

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
        is_inherited = any((*key_path[:2], "extends") in item.lines for item in self.sources)
        used = self.placeholders(() if is_inherited else key_path)
        return variables.with_location(error, source.name, line, self.unset, used)

    def require_variables(self, context: LoadContext) -> None:
        """Raise ComposeError if an unset variable would become an empty string."""
        for name, location in self.missing.items():
            others = ", ".join(other for other in self.missing if other != name)
            reason = (
                f"{name} is not set: set it, write ${{{name}:-}} to allow an empty value, or write"
                f" $${name} to pass it to the program's shell"
            )
            notes = (others and f"also not set: {others}", dotenv_hint(context, self.missing))
            raise ComposeError("; ".join(filter(None, (reason, *notes))), file=location)


def load_documents(
    sources: tuple[yaml_reader.Document, ...], context: LoadContext, *, interpolate: bool = True
) -> Project:
    """Load a project from parsed files, which stay unchanged, or raise ComposeError."""
    loader = Loader(context, interpolate)
    diagnostics = loader.diagnostics
    with add_dotenv_hint(context):
        value = loader.load(sources)
    environment = {**loader.included_variables, **context.environment}
    project = Project(value, (*loader.documents, *sources), (), loader.unset, environment)
    try:
        if interpolate:
            project.inactive.extend(_apply_profiles(project.section("services"), context))
            diagnostics.notices += (
                f"skipping service {name}: COMPOSE_PROFILES has none of its profiles"
                for name in project.inactive
            )
            defaults.apply(value)
        for name in project.section("services"):
            _finish_service(name, project, loader)
    except ComposeError as error:
        if error.file:
            raise
        raise project.locate(error) from error
    project.missing.update(value.pop(MISSING, ()))
    hints = filter(None, [dotenv_hint(context, diagnostics.unset)] if diagnostics.unset else [])
    notices = (*_format_warnings(diagnostics), *hints)
    return replace(project, notices=notices, env_files=tuple(dict.fromkeys(diagnostics.env_files)))


def _finish_service(name: str, project: Project, loader: Loader) -> None:
    """Apply the steps that depend on the merged service."""
    service, as_compose = project.section("services")[name], loader.context.follows_compose
    project.missing.update(service.pop(MISSING, ()))
    paths.finish(service)
    for key in ("entrypoint", "command"):
        if isinstance(text := service.get(key), str):
            split = partial(commands.split, as_compose=as_compose)
            service[key] = convert_at(split, text, ("services", name, key))
            if operator := commands.find_operator(text, as_compose=as_compose):
                project.operators[name, key] = operator
    if as_compose:
        loader.set_environment(name, service)
        if service.get("healthcheck", {}).get("disable"):  # as an override file does
            service["healthcheck"] = {"disable": True}


def _apply_profiles(services: dict[str, Any], context: LoadContext) -> list[str]:
    """Remove the services whose profiles are all inactive, and return their names."""
    active = {name.strip() for name in context.environment.get("COMPOSE_PROFILES", "").split(",")}
    skipped = []
    for name, service in list(services.items()):
        profiles = service.pop("profiles", ())
        if profiles and active.isdisjoint(("*", *profiles)):
            del services[name]
            skipped.append(name)
    for name, service in services.items() if context.as_compose and context.kept else ():
        for other, dependency in service.get("depends_on", {}).items():
            if other in skipped and dependency.get("required", True):
                raise ComposeError(
                    f"COMPOSE_PROFILES has none of the profiles of {other}: add one, or give the"
                    " dependency `required: false`",
                    ("services", name, "depends_on"),
                )
    return skipped


def _format_warnings(diagnostics: Diagnostics) -> Iterable[str]:
    """Yield each warning once."""
    for name, location in diagnostics.unset.items():
        yield f"{location}: {name} is not set: using an empty string"
    yield from dict.fromkeys(diagnostics.notices)
    for key, key_paths in sorted(diagnostics.ignored.items()):
        owners = dict.fromkeys(str(key_path[1]) for key_path in key_paths if len(key_path) > 1)
        suffix = f" ({', '.join(map(excerpt, owners))})" if owners else ""
        yield f"ignoring unsupported option {key}{suffix}"
