"""The variables of `--env-file`, and those that a stack still has in their unexpanded form."""

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from swarmd import api
from swarmd.api.protos.revisions_pb2 import GetSecretMatchRequest
from swarmd.api.runtime import env_files
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_stack_objects
from swarmd.ctl.client.secret_versions import latest_versions
from swarmd.ctl.compose.project import read_file
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.errors import InvalidArgumentError, SwarmError


class FileVariables(NamedTuple):
    """The contents of all files."""

    values: dict[str, str]
    unexpanded: dict[str, str]
    """The values that 0.5.0 read differently."""
    warnings: list[str]


def read(paths: Sequence[str], *, prefers_files: bool = False) -> FileVariables:
    """Read the files of `start` or of a supervisord.conf, or raise SwarmError."""
    return parse([(path, read_bytes(path)) for path in paths], prefers_files=prefers_files)


def parse(files: Sequence[tuple[str, bytes]], *, prefers_files: bool = False) -> FileVariables:
    """Parse files in the format that expands only `${NAME}`, or raise SwarmError."""
    warnings: list[str] = []
    values = env_files.merge_dotenv(files, os.environ, warnings.append, prefers_files=prefers_files)
    old = dict(item for path, data in files for item in env_files.parse_dotenv(data, path).items())
    changed = (name for name in old if old[name] != values[name] and name not in os.environ)
    return FileVariables(values, {name: old[name] for name in changed}, warnings)


def read_bytes(path: str) -> bytes:
    try:
        data = read_file(Path(path))
    except OSError as error:
        raise SwarmError(f"cannot read --env-file {path}: {error.strerror}") from error
    if len(data) > MAX_FILE_BYTES:
        raise InvalidArgumentError(f"--env-file {path} is larger than {MAX_FILE_BYTES} bytes")
    return data


async def change_warnings(control: Control, stack: Stack, variables: FileVariables) -> list[str]:
    """Name the variables whose unexpanded values the deployment replaces."""
    if not variables.unexpanded:
        return []
    existing = await list_stack_objects(control, "service", stack.name)
    configs = await latest_versions(control, "config", stack.configs)
    secrets = await latest_versions(control, "secret", stack.secrets)
    pairs = [(config.spec.data, stack.configs[key].data) for key, config in configs.items()]
    for key in existing.keys() & stack.services.keys():
        before, after = existing[key].spec, stack.services[key]
        pairs.append((before.SerializeToString(), after.SerializeToString()))
    changed = set()
    for name, text in variables.unexpanded.items():
        literal, value = text.encode(), variables.values[name].encode(errors="surrogateescape")
        if any(old.count(literal) > new.count(literal) for old, new in pairs):
            changed.add(name)
        for key, secret in secrets.items():
            if stack.secrets[key].data == value and await has_data(control, secret, literal):
                changed.add(name)
    return [env_files.describe_expansion("--env-file", changed)] if changed else []


async def has_data(control: Control, item: api.Secret | api.Config, data: bytes) -> bool:
    if isinstance(item, api.Config):
        return bool(item.spec.data == data)
    request = GetSecretMatchRequest(secret_id=item.id, sha256=hashlib.sha256(data).digest())
    return bool((await control.releases.GetSecretMatch(request)).matches)
