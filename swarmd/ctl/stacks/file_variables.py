"""Read the variables of `--env-file`."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from swarmd.ctl.compose.project import read_file
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.errors import InvalidArgumentError, SwarmError
from swarmd.rules.runtime import env_files


class FileVariables(NamedTuple):
    """The contents of all files."""

    values: dict[str, str]
    warnings: list[str]


def read(paths: Sequence[str], *, prefers_files: bool = False) -> FileVariables:
    """Read the files of `start` or of a supervisord.conf, or raise SwarmError."""
    return parse([(path, read_bytes(path)) for path in paths], prefers_files=prefers_files)


def parse(files: Sequence[tuple[str, bytes]], *, prefers_files: bool = False) -> FileVariables:
    """Parse files in the format that expands only `${NAME}`, or raise SwarmError."""
    warnings: list[str] = []
    values = env_files.merge_dotenv(files, os.environ, warnings.append, prefers_files=prefers_files)
    return FileVariables(values, warnings)


def read_bytes(path: str) -> bytes:
    try:
        data = read_file(Path(path))
    except OSError as error:
        raise SwarmError(f"cannot read --env-file {path}: {error.strerror}") from error
    if len(data) > MAX_FILE_BYTES:
        raise InvalidArgumentError(f"--env-file {path} is larger than {MAX_FILE_BYTES} bytes")
    return data
