"""Decide whether `deploy` reads `.env` and the override file, which Compose always reads.

They often have a developer's settings. A stack therefore uses them only after a person has chosen
so, and remembers that choice. Until then, a script must state its choice each time.
"""

import contextlib
import os
import shlex
import signal
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from swarmd.api.protos.revisions_pb2 import FileChoices
from swarmd.ctl.output.render import daily_command, echo_wrapped, is_interactive, warn_wrapped
from swarmd.ctl.stacks import file_effects
from swarmd.ctl.stacks.sources import Sources
from swarmd.errors import FailedPreconditionError, SwarmError

_OVERRIDES: Final = tuple(
    f"{prefix}compose.override.{suffix}" for prefix in ("", "docker-") for suffix in ("yml", "yaml")
)


def with_all(sources: Sources, *, finds_override: bool) -> Sources:
    """Return the sources that Compose would read."""
    override = _find_override(sources) if finds_override else ()
    env_paths = sources.env_paths or _find_dotenv(sources)
    return replace(sources, paths=(*sources.paths, *override), env_paths=env_paths)


def list_ignored(sources: Sources, stack: str, *, has_files: bool, has_name: bool) -> Iterator[str]:
    """Name the variables with which Compose would select other files or another name."""
    with contextlib.suppress(SwarmError):
        variables = with_all(sources, finds_override=False).context().environment
        if not has_files and variables.get("COMPOSE_FILE"):
            yield "COMPOSE_FILE is ignored: name those files in the command"
        if not has_name and (name := variables.get("COMPOSE_PROJECT_NAME") or stack) != stack:
            yield (
                f"COMPOSE_PROJECT_NAME is ignored, so the stack {stack} lacks the volumes of"
                f" {name}: add `name: {name}` to the Compose file, or pass --name"
            )


class Chooser:
    """Completes the sources of one deployment. It may ask, so it must not run in a thread."""

    def __init__(self, stack: str, stored: FileChoices, *, dry_run: bool) -> None:
        self.choices = FileChoices()
        self.choices.CopyFrom(stored)
        self.recalled: list[str] = []
        """The files that are used because of an earlier choice."""
        self._stack = stack
        self._remembers = is_interactive() and not dry_run

    def choose(self, sources: Sources, *, finds_override: bool) -> Sources:
        """Return the sources to deploy. Raise SwarmError if a file is missing or undecided."""
        if sources.env_paths:
            self._note_env_files(sources)
        elif self.choices.env_files.paths:
            advice = "on a terminal, name another file with --env-file, or /dev/null for none"
            sources = replace(sources, env_paths=self._recall("env_files", sources, advice))
        sources = self._add_override(sources) if finds_override else self._note_files(sources)
        if sources.env_paths or self.choices.HasField("env_files"):
            return sources
        for path in _find_dotenv(sources):
            candidate = replace(sources, env_paths=(path,))
            how = f"add --env-file {shlex.quote(path)}", f"add --env-file {os.devnull}"
            effect = file_effects.of_variables(sources, candidate)
            if self._accepts("env_files", path, effect, *how):
                return candidate
        return sources

    def _note_env_files(self, sources: Sources) -> None:
        paths = [path for path in sources.env_paths if path != os.devnull]
        if self._remembers and all(map(os.path.isfile, paths)):  # a pipe cannot be read again
            self._store("env_files", [_relative(path, sources.directory) for path in paths])

    def _note_files(self, sources: Sources) -> Sources:
        """Handle Compose files that the user has named. As in Compose, they are the only ones."""
        found, earlier = _find_override(sources), list(self.choices.override.paths)
        named = [_relative(path, sources.directory) for path in sources.paths[1:]]
        if found and Path(found[0]).name in named:
            if self._remembers and len(named) == 1:
                self._store("override", named)
        elif earlier:
            warn_wrapped(f"{earlier[0]} is not read, although {self._stack} was deployed with it")
            if self._remembers:
                self._store("override", [])
        elif found and self._remembers and not named:
            self._store("override", [])
        return sources

    def _add_override(self, sources: Sources) -> Sources:
        first = shlex.quote(sources.paths[0])
        skip = daily_command(f"deploy {first}")
        if self.choices.HasField("override"):
            advice = f"run `{skip}` on a terminal to do without it"
            paths = self._recall("override", sources, advice)
            return replace(sources, paths=(*sources.paths, *paths))
        for path in _find_override(sources):
            candidate = replace(sources, paths=(*sources.paths, path))
            use = f"run `{daily_command(f'deploy {first} {shlex.quote(path)}')}`"
            env_paths = sources.env_paths or _find_dotenv(sources)
            effect = file_effects.of_override(sources, candidate, env_paths)
            if self._accepts("override", path, effect, use, f"run `{skip}`"):
                return candidate
        return sources

    def _recall(self, kind: str, sources: Sources, advice: str) -> tuple[str, ...]:
        paths = tuple(_beside(sources, name) for name in getattr(self.choices, kind).paths)
        for path in paths:
            if not os.path.exists(path):  # noqa: PTH110 - never raises
                raise FailedPreconditionError(
                    f"{self._stack} is deployed with {path}, which does not exist: restore it, or"
                    f" {advice}"
                )
            self.recalled.append(path)
        return paths

    def _accepts(self, kind: str, path: str, effect: str, use: str, skip: str) -> bool:
        """Ask about a file that has an effect. In a script, raise FailedPreconditionError."""
        if not effect:
            return False
        if not is_interactive():
            raise FailedPreconditionError(
                f"{path} {effect}. To use it, {use}. To deploy without it, {skip}. On a terminal,"
                " the stack remembers your choice"
            )
        if not self._remembers:
            warn_wrapped(f"this dry run does not read {path}, which {effect}. To use it, {use}")
            return False
        echo_wrapped(f"{path} {effect}.", err=True)
        is_used = _confirm(f"Use it for {self._stack}, now and in later deployments?")
        self._store(kind, [Path(path).name] if is_used else [])
        return is_used

    def _store(self, kind: str, paths: Sequence[str]) -> None:
        getattr(self.choices, kind).CopyFrom(FileChoices.Choice(paths=paths))


def _confirm(question: str) -> bool:
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)  # asyncio's would wait
    try:
        return click.confirm(question, default=None, err=True)
    finally:
        signal.signal(signal.SIGINT, handler)


def _beside(sources: Sources, name: str) -> str:
    return str(Path(sources.paths[0]).parent / name)


def _relative(path: str, directory: Path) -> str:
    """Return a path that stays valid if the project moves to another directory."""
    real = Path(os.path.realpath(Path(path).absolute().parent), Path(path).name)
    base = os.path.realpath(directory)
    return str(real.relative_to(base) if real.is_relative_to(base) else Path(path).absolute())


def _find_dotenv(sources: Sources) -> tuple[str, ...]:
    """Return the file, if there is one. A virtual environment can have the same name."""
    return tuple(filter(os.path.isfile, [_beside(sources, ".env")]))


def _find_override(sources: Sources) -> tuple[str, ...]:
    return tuple(filter(os.path.isfile, (_beside(sources, name) for name in _OVERRIDES)))[:1]
