"""Turn parsed files into one canonical value: interpolate, validate, extend, include and merge."""

import copy
import os
from collections import ChainMap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from swarmd.ctl.compose import defaults, env_file, paths, variables, yaml_reader
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.merging import discard, drop_emptied_options, merge
from swarmd.ctl.compose.schema import FILE, VERSIONS, has_effect
from swarmd.ctl.compose.validators import Diagnostics
from swarmd.ctl.compose.yaml_reader import MAX_CHARS, MAX_DEPTH, Document

if TYPE_CHECKING:
    from swarmd.ctl.compose.project import LoadContext

Value = dict[str, Any]
MISSING: Final = "x-missing"
"""In a service or file: the errors for its unset variables, which are merged along with it."""
_MAX_FILES: Final = 500


@dataclass(frozen=True, slots=True)
class _Scope:
    """The surroundings of a file."""

    directory: str
    environment: Mapping[str, str]
    parents: tuple[str, ...] = ()
    """The files and services that lead to this one."""
    extended: dict[str, tuple[Document, Value]] = field(default_factory=dict)
    """The files that `extends` has read with this environment, by path."""


@dataclass(slots=True)
class Loader:
    """Loads one project, and records what its files refer to."""

    context: "LoadContext"
    interpolates: bool = True
    diagnostics: Diagnostics = field(default_factory=Diagnostics)
    unset: variables.Unset = field(default_factory=list)
    documents: list[Document] = field(default_factory=list)
    """The included and extended files."""
    included_variables: dict[str, str] = field(default_factory=dict)
    _chars: int = 0

    def load(self, documents: Sequence[Document], scope: _Scope | None = None) -> Value:
        """Merge the files of a project, or raise ComposeError."""
        scope = scope or _Scope("", self.context.environment)
        merged: Value = {}
        for index, document in enumerate(documents, 1):
            resets = [path for later in documents[index:] for path in later.replaced]
            merged = self._merge(merged, self._load_file(document, scope, resets))
        return merged

    def _merge(self, base: Value, override: Value, key_path: KeyPath = ()) -> Value:
        merged: Value = merge(base, override, key_path, as_compose=self.context.follows_compose)
        return merged

    def _load_file(self, document: Document, scope: _Scope, resets: list[KeyPath]) -> Value:
        value = self._validate(document, scope)
        try:
            if self.interpolates:
                value = self._resolve_references(document, value, scope)
            self.diagnostics.env_files += (
                self.context.path(entry["path"])
                for service in value.get("services", {}).values()
                for entry in service.get("env_file", ())
            )
            for key_path in resets:
                discard(value, key_path)
                self.diagnostics.forget(key_path)
            if not self.context.follows_compose:  # Compose merges the lists of files instead
                for name, service in value.get("services", {}).items():
                    self.set_environment(name, service)
        except ComposeError as error:
            raise self._locate(error, document, scope) from error
        return value

    def _validate(self, document: Document, scope: _Scope) -> Value:
        """Return the canonical form of a single file."""
        value, start, context = document.value, len(self.unset), self.context
        try:
            _check_version(value := _without_version(value) if context.as_compose else value)
            if self.interpolates:
                text = str(value)
                self._spend(len(text) + variables.inserted_chars(text, scope.environment))
                value = variables.interpolate(
                    value,
                    scope.environment,
                    self.unset,
                    as_compose=context.as_compose,
                    escapes=context.follows_compose,
                )
            canonical = FILE.read(value, (), self.diagnostics)
        except ComposeError as error:
            raise self._locate(error, document, scope) from error
        for name, key_path in self.unset[start:]:
            self._note_unset(name, key_path, document, canonical)
        drop_emptied_options(canonical, document.replaced)
        paths.rebase(canonical, scope.directory)
        if canonical.get("version", "3") == "3":
            canonical["version"] = VERSIONS[-1]
        return canonical

    def _note_unset(self, name: str, key_path: KeyPath, document: Document, value: Value) -> None:
        location = f"{document.name}:{document.line(key_path)}"
        if not self.context.as_compose:
            self.diagnostics.unset.setdefault(name, location)
        elif has_effect(key_path):
            owner = value["services"][key_path[1]] if key_path[0] == "services" else value
            owner.setdefault(MISSING, []).append((name, location))

    def _locate(self, error: ComposeError, document: Document, scope: _Scope) -> ComposeError:
        if error.file:
            return error
        used = variables.placeholders(document.value, error.key_path, scope.environment)
        line = document.line(error.key_path)
        return variables.with_location(error, document.name, line, self.unset, used)

    def _spend(self, chars: int) -> None:
        """Limit the size of the project, which each kind of reference can multiply."""
        self._chars += chars
        if self._chars > 2 * MAX_CHARS:
            size = f"{2 * MAX_CHARS >> 20} MiB"
            raise ComposeError(f"the project expands to more than {size}: split it into stacks")

    def _resolve_references(self, document: Document, value: Value, scope: _Scope) -> Value:
        """Apply `extends` and `include`."""
        for name in value.get("services", {}):
            self._extend(name, document, value, scope)
        included: Value = {}
        for index, entry in enumerate(value.pop("include", ())):
            included = self._merge(self._include(entry, scope, ("include", index)), included)
        for key_path in document.replaced:
            discard(included, key_path)
        return self._merge(included, value)

    def _extend(self, name: str, document: Document, value: Value, scope: _Scope) -> Value:
        """Merge a service of a file over the one that it extends, and return it."""
        service: Value = value["services"][name]
        key_path = ("services", name, "extends")
        if "extends" not in service:
            return service
        other, base_document, base_value = service["extends"]["service"], document, value
        try:
            inner = _enter(scope, f"{name} in {document.name}", key_path)
            if path := service["extends"].get("file"):
                path = paths.join(scope.directory, path)
                inner = replace(inner, directory=os.path.dirname(path) or ".")  # noqa: PTH120
                if path not in scope.extended:
                    base_document = self._read(path, key_path)
                    scope.extended[path] = base_document, self._validate(base_document, inner)
                base_document, base_value = scope.extended[path]
            if other not in base_value.get("services", {}):
                reason = f"{base_document.name} has no service {excerpt(other)}"
                raise ComposeError(reason, key_path)  # noqa: TRY301 - located like the others
            base = self._extend(other, base_document, base_value, inner)
            self._spend(len(str(base)))
        except ComposeError as error:
            raise self._locate(error, document, scope) from error
        base = copy.deepcopy(base)
        for replaced in document.replaced:
            if replaced[:2] == key_path[:2] and replaced[2:]:
                discard(base, replaced[2:])
        del service["extends"]
        value["services"][name] = service = self._merge(base, service, key_path[:2])
        return service

    def _include(self, entry: Value, scope: _Scope, key_path: KeyPath) -> Value:
        """Load another project, which has its own directory, variables and defaults."""
        files = [paths.join(scope.directory, path) for path in entry["path"]]
        if not files:
            raise ComposeError("path is empty", key_path)
        directory = os.path.dirname(files[0])  # noqa: PTH120
        if "project_directory" in entry:
            directory = paths.join(scope.directory, entry["project_directory"])
        env_paths = [paths.join(scope.directory, path) for path in entry.get("env_file", ())]
        values: dict[str, str] = {}
        # The main project's `.env` is read only if the user has chosen so.
        has_own_directory = (
            self.context.path(directory).resolve() != self.context.path("").resolve()
        )
        for path in env_paths or ([f"{directory}/.env"] if has_own_directory else []):
            self.diagnostics.env_files.append(self.context.path(path))
            data = self._read_env_file(path, key_path, is_required=bool(env_paths))
            env_file.parse(str(self.context.path(path)), data, scope.environment, values)
        self.included_variables |= values
        environment: Mapping[str, str] = ChainMap(scope.environment, values)  # type: ignore[arg-type]
        inner = _enter(scope, os.path.normpath(self.context.path(files[0])), key_path)
        inner = _Scope(directory, environment, inner.parents)
        project = self.load([self._read(path, key_path) for path in files], inner)
        for service in project.get("services", {}).values():
            own = service.get("environment", {})
            own |= {
                name: self._literal(environment[name])
                for name, text in own.items()
                if text is None and name in environment
            }
        defaults.hand_down(project)
        return {key: item for key, item in project.items() if key not in ("name", "version")}

    def _read(self, path: str, key_path: KeyPath) -> Document:
        if len(self.documents) >= _MAX_FILES:
            raise ComposeError(f"the project refers to more than {_MAX_FILES} files", key_path)
        data = self.context.read_referenced_file(path, key_path)
        self.documents.append(yaml_reader.read(os.path.normpath(self.context.path(path)), data))
        return self.documents[-1]

    def _read_env_file(self, path: str, key_path: KeyPath, *, is_required: bool) -> bytes:
        try:
            data = self.context.read_referenced_file(path, key_path)
        except ComposeError as error:
            if is_required or not isinstance(
                error.__cause__, FileNotFoundError | IsADirectoryError
            ):
                raise
            return b""
        self._spend(len(data))
        return data

    def set_environment(self, name: str, service: Value) -> None:
        """Merge `env_file` into `environment`. Names without a value inherit the caller's value."""
        context, own = self.context, service.get("environment", {})
        assigned = {key: variables.unescape(text) for key, text in own.items() if text is not None}
        known: Mapping[str, str] = ChainMap(context.environment, assigned)  # type: ignore[arg-type]
        values: dict[str, str] = {}
        raw_names: set[str] = set()
        for index, entry in enumerate(service.pop("env_file", ())):
            path, is_raw = str(context.path(entry["path"])), "format" in entry
            key_path = ("services", name, "env_file", index)
            data = self._read_env_file(path, key_path, is_required=entry.get("required", True))
            if context.follows_compose and not is_raw:
                env_file.parse(path, data, known, values)
                continue
            lookups = known if context.follows_compose else context.environment
            found = env_file.parse_raw(path, data, lookups, is_strict=is_raw, skips=context.as_0_8)
            self.diagnostics.notices += () if is_raw else env_file.find_warnings(path, found)
            raw_names = raw_names | found.keys() if is_raw else raw_names - found.keys()
            values |= found
        environment = {
            key: self._literal(text, is_raw=key in raw_names) for key, text in values.items()
        }
        for key, text in own.items():
            is_inherited = text is None and key in context.environment
            environment[key] = self._literal(context.environment[key]) if is_inherited else text
        for key, text in environment.items():
            if isinstance(text, variables.Unusable):
                hint = ", or give its env_file `format: raw`" if key not in own else ""
                raise ComposeError(f"{text}{hint}", ("services", name))
        self._spend(len(str(environment)))
        if environment:
            service["environment"] = environment

    def _literal(self, text: str, *, is_raw: bool = False) -> str:
        """Keep the nodes from expanding a value as a template, which only `docker stack` does."""
        is_literal = self.context.follows_compose or (is_raw and not self.context.as_0_8)
        return variables.escape(text) if is_literal else text


def _enter(scope: _Scope, name: str, key_path: KeyPath) -> _Scope:
    if name in scope.parents:
        cycle = (*scope.parents[scope.parents.index(name) :], name)
        raise ComposeError(f"circular reference: {' -> '.join(cycle)}", key_path)
    if len(scope.parents) >= MAX_DEPTH:
        raise ComposeError(f"references are nested more than {MAX_DEPTH} deep", key_path)
    return replace(scope, parents=(*scope.parents, name))


def _without_version(value: Any) -> Any:
    """Remove the key `version`, which Compose ignores."""
    if not isinstance(value, dict):
        return value
    return {key: item for key, item in value.items() if key != "version"}


def _check_version(value: Any) -> None:
    """Reject unsupported versions early, since validating them would produce confusing errors."""
    version = value.get("version") if isinstance(value, dict) else None
    if isinstance(version, str) and version not in VERSIONS:
        raise ComposeError(
            f"version {excerpt(version)!r} is not supported: use 3 to {VERSIONS[-1]}, or omit it",
            ("version",),
        )
