"""The `deploy` command."""

import asyncio
import re
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from swarmd.api.labels import STACK
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsRequest
from swarmd.command_line.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.releases import call_releases
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.commands.stack import files
from swarmd.ctl.completion import complete_files
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.stacks import attempts
from swarmd.ctl.supervisord import detection
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, SwarmError

_FILE_NAMES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")


@click.command(
    cls=SwarmCommand,
    examples="swarmctl deploy\nswarmctl deploy --name staging compose.yml compose.staging.yml",
)
@click.argument("paths", metavar="[FILE]...", nargs=-1, shell_complete=complete_files)
@click.option("--name", help="Name of the stack (default: `name` in the file, or its directory)")
@files.deploy_options
@deployment_options
@with_control
async def deploy(
    control: Control, paths: tuple[str, ...], name: str | None, options: Options, **flags: Any
) -> int:
    """Deploy a Compose file, and roll back if that fails

    The default is the compose.yml or docker-compose.yml of this directory. Later files override
    earlier ones. Only the programs that have changed are restarted.

    FILE can also be this server's supervisord.conf. swarmd then replaces that supervisord, and
    supervisorctl keeps working.
    """
    if name is not None and not name.strip():
        raise click.BadParameter("the name is empty", param_hint="--name")
    if name is None and "-" in paths:
        raise click.UsageError("A file from standard input needs --name.")
    if name and not flags["dry_run"]:
        attempts.remember(control.settings, name)
    found = [await asyncio.to_thread(find_file, path) for path in paths or (".",)]
    name = name or await _choose_name(control, found, flags)
    if not flags["dry_run"]:
        attempts.remember(control.settings, name)
    options = replace(options, is_daily=True)
    return await files.deploy(
        control, name, files=found, rollback_on_failure=True, options=options, **flags
    )


def find_file(path: str) -> str:
    """Return the path of a file, or that of a directory's Compose file."""
    if path != "-" and not (path and Path(path).exists()):
        raise InvalidArgumentError(f"file {path!r} does not exist; to name the stack, use --name")
    if not Path(path).is_dir():
        return path
    found = [str(file) for name in _FILE_NAMES if (file := Path(path, name)).exists()]
    if len({Path(file).resolve() for file in found}) != 1:
        problem = f"both {' and '.join(found[:2])}" if found else "no compose.yml"
        raise InvalidArgumentError(
            f"{Path(path).absolute()} has {problem}: name the file to deploy"
        )
    return found[0]


async def _choose_name(control: Control, paths: list[str], flags: dict[str, Any]) -> str:
    """Return the name in the files, or else the directory's unless another directory has it."""
    if path := await asyncio.to_thread(detection.find_file, control.settings, paths):
        from swarmd.ctl.supervisord.deploy import choose_name  # noqa: PLC0415 - slow to import

        return await choose_name(control, path)
    directory = files.source_directory(paths)
    try:
        if declared := await asyncio.to_thread(files.declared_name, paths, flags["env_paths"]):
            return declared
    except SwarmError:
        # A rollback after this failure must not undo the last deployment from this directory.
        for stack in () if flags["dry_run"] else await _stacks(control):
            if await _directory_of(control, stack) == directory:
                await attempts.reject(control, stack)
        raise
    name = re.sub(r"[^a-z0-9_-]", "", Path(directory).name.lower()).strip("_-")
    if not name:
        raise InvalidArgumentError(f"{directory} is no name for a stack: choose one with --name")
    if (
        name in await _stacks(control)
        and (other := await _directory_of(control, name)) != directory
    ):
        raise FailedPreconditionError(
            f"stack {name} was deployed from {other or 'an unknown directory'}, so nothing was"
            f" changed: add `--name {name}` to update it from here, or choose another name"
        )
    return name


async def _stacks(control: Control) -> set[str]:
    members = await list_labelled(control, "service", {STACK: ""})
    return {service.spec.annotations.labels[STACK] for service in members} - {""}


async def _directory_of(control: Control, stack: str) -> str:
    request = ListStackRevisionsRequest(name=stack)
    return str((await call_releases(control, "ListStackRevisions", request)).directory)
