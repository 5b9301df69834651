"""The files that a stack is read from: its Compose files, and the `.env` files for those."""

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from swarmd.ctl import release_links
from swarmd.ctl.compose import env_file, other_formats, yaml_reader
from swarmd.ctl.compose.project import LoadContext, read_file
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.stacks import file_variables
from swarmd.errors import SwarmError

STDIN: Final = "-"


@dataclass(frozen=True, slots=True)
class Sources:
    """The paths, and their contents. Copies share those, because a pipe can be read only once."""

    paths: tuple[str, ...]
    env_paths: tuple[str, ...] = ()
    as_compose: bool = False
    is_release: bool = False
    """Whether relative paths lead to the present target of a link, so that a rollback has it."""
    _documents: dict[str, yaml_reader.Document] = field(default_factory=dict)
    _env_data: dict[str, bytes] = field(default_factory=dict)

    @property
    def directory(self) -> Path:
        """The base of relative paths: the first file's directory, or the current one for stdin."""
        directory = absolute(self.paths[0]).parent
        return release_links.resolve(directory) if self.is_release else directory

    @property
    def project(self) -> Path:
        """The directory as the user names it. Through a link, that identifies all its releases."""
        named = Path(self.paths[0]).parent
        if not named.is_absolute():
            named = release_links.working_directory() / named
        return release_links.resolve(named) if ".." in named.parts else named

    def variables(self) -> file_variables.FileVariables:
        """Return the `.env` files as a supervisord.conf reads them, and as 0.8.0 did."""
        return file_variables.parse(self._env_files())

    def context(
        self, warn: Callable[[str], object] = lambda _: None, stack: str = ""
    ) -> LoadContext:
        """Return the context with the variables of the `.env` files, or raise SwarmError."""
        values = {"COMPOSE_PROJECT_NAME": stack} if stack and self.as_compose else {}
        for path, data in self._env_files():
            env_file.parse(path, data, os.environ, values, None if self.as_compose else warn)
        environment = values | dict(os.environ)
        return LoadContext(self.directory, environment, read_file, as_compose=self.as_compose)

    def _env_files(self) -> list[tuple[str, bytes]]:
        for path in self.env_paths:
            if path not in self._env_data:
                self._env_data[path] = file_variables.read_bytes(path)
        return [(path, self._env_data[path]) for path in self.env_paths]

    def documents(self) -> tuple[yaml_reader.Document, ...]:
        """Return the parsed Compose files, or raise SwarmError."""
        for path in self.paths:
            if path not in self._documents:
                self._documents[path] = _parse(path)
        return tuple(self._documents[path] for path in self.paths)


def absolute(path: str) -> Path:
    """Return an absolute path, or raise SwarmError if the current directory has been deleted."""
    try:
        return Path(path).absolute()
    except OSError as error:
        raise SwarmError(f"cannot use the current directory: {error.strerror}") from error


def as_text(path: Path) -> str:
    """Return a path in a form that the API accepts."""
    return os.fsencode(path).decode(errors="backslashreplace")


def _parse(path: str) -> yaml_reader.Document:
    try:
        data = sys.stdin.buffer.read(MAX_FILE_BYTES + 1) if path == STDIN else read_file(Path(path))
    except OSError as error:
        raise SwarmError(f"cannot read {path}: {error.strerror}") from error
    return other_formats.read_compose("standard input" if path == STDIN else path, data)
