"""Refuse a stack's new host process if it would run twice or lose its data."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.release_links import leads_to, resolve
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping

# They accept writes in a directory where they cannot save, so no failure would undo the deployment.
_REDIS_SERVERS: Final = ("redis-server", "valkey-server")


async def check(control: Control, added: Sequence[api.ServiceSpec], project: Path) -> None:
    started = await list_labelled(control, "service", {labels.STARTED_BY: ""}) if added else []
    for spec in added:
        _check_redis(spec)
        for other in (service.spec for service in started):
            if not stopping.is_off(other) and _is_same_program(spec, other, project):
                old = other.annotations.name
                raise FailedPreconditionError(
                    f"{spec.annotations.name} would run next to the started program {old}, so"
                    f" nothing was changed: first run `swarmd rm service/{old}`. To keep both,"
                    f" stop {old} for this deployment"
                )


def _check_redis(spec: api.ServiceSpec) -> None:
    program, *args = _words(spec) or [""]
    has_file = args and not args[0].startswith("--")
    has_directory = "--dir" in args or spec.task.container.dir.startswith("/")
    if program in _REDIS_SERVERS and not (has_file or has_directory or "--save" in args):
        raise InvalidArgumentError(
            f"{spec.annotations.name} has no directory in which {program} can save its data: set"
            " `data_directory: true` under x-swarmd, and use the command"
            f" `sh -c 'exec {program} --dir \"$$DATA_DIRECTORY\"'`. For a cache, add `--save ''`"
        )


def _is_same_program(spec: api.ServiceSpec, started: api.ServiceSpec, project: Path) -> bool:
    """Require two signs, because unrelated programs can have the same name or command."""
    stack, directory = spec.annotations.labels[labels.STACK], started.task.container.dir
    is_here = resolve(Path(directory)).is_relative_to(resolve(project))
    signs = (
        spec.annotations.name == f"{stack}_{started.annotations.name}",
        _words(spec) == _words(started),
        is_here or leads_to(spec.task.container.dir, directory),
    )
    return signs.count(True) > 1


def _words(spec: api.ServiceSpec) -> list[str]:
    """Return the command without its executable's directory, which `start` adds."""
    words = [*spec.task.container.command, *spec.task.container.args]
    return [Path(words[0]).name, *words[1:]] if words else []
