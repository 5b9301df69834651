"""Refuse a deployment that would give a service something other than what its files seem to say."""

import asyncio
import hashlib
import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.api.protos.revisions_pb2 import GetSecretMatchRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.secret_versions import latest_versions
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.project import LoadContext, Project, load_documents
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.stacks.sources import Sources
from swarmd.errors import FailedPreconditionError, SwarmError

Services = Mapping[str, api.Service]
_ADVICE: Final = """\
  To keep a value of an env_file, declare the file as {path: FILE, format: raw}.
  To keep a value of an --env-file, put it in single quotes.
  To get Compose's value, write it without quotes, comments or variables once.
  Set a template, or a variable that two files define, under `environment`.
  Write a command as a list, and tag a merged list with !override."""


def check_operators(stack: Stack, project: Project, current: Services) -> None:
    """Raise ComposeError for a shell operator in a new command of a host process."""
    for (name, key), operator in project.operators.items():
        container = stack.services[f"{stack.name}_{name}"].task.container
        stored = current.get(f"{stack.name}_{name}", api.Service()).spec.task.container
        if images.is_host(container.image) and _command(container) != _command(stored):
            reason = (
                f"no shell reads this command, so {operator} would be an ordinary argument: write"
                " sh -c 'COMMAND', or put the argument in quotes"
            )
            raise project.locate(ComposeError(reason, ("services", name, key)))


def check_inherited(stack: Stack, project: Project, current: Services) -> None:
    """Raise ComposeError if a name without a value would lose the value that its service has."""
    for name, service in project.section("services").items():
        stored = current.get(f"{stack.name}_{name}", api.Service()).spec
        values = dict(entry.partition("=")[::2] for entry in stored.task.container.env)
        for key, text in service.get("environment", {}).items():
            if text is None and values.get(key):
                reason = (
                    f"{key} is not set, but {stored.annotations.name} has a value for it: set it,"
                    " or delete this entry to remove the variable"
                )
                raise project.locate(ComposeError(reason, ("services", name, "environment")))


async def check_unchanged(
    control: Control, stack: Stack, sources: Sources, context: LoadContext, current: Services
) -> None:
    """Raise FailedPreconditionError if a value would change only by the way that it is read.

    That is so if the stack has what the rules of 0.8.0 give, which are mostly `docker stack`'s.
    """
    if not current:
        return
    try:
        earlier = await asyncio.to_thread(_read_as_0_8, stack.name, sources, context)
    except SwarmError:
        return  # those rules cannot have deployed these files
    changes = []
    for name in sorted(current.keys() & stack.services.keys() & earlier.services.keys()):
        specs = (current[name].spec, earlier.services[name], stack.services[name])
        stored, old, new = (dict(_settings(spec, is_old=context.kept is None)) for spec in specs)
        keys = [key for key in old if stored.get(key) == old[key] != new.get(key)]
        changes += [f"{', '.join(keys)} of {name}"] if keys else []
    for kind in ("secret", "config"):
        before, after = getattr(earlier, f"{kind}s"), getattr(stack, f"{kind}s")
        names = [name for name in before if name in after and before[name].data != after[name].data]
        for name, item in (await latest_versions(control, kind, names)).items() if names else ():
            if await _has_data(control, item, before[name].data):
                changes.append(f"{kind} {name}")
    if changes:
        cause = f"reading the files as Docker Compose does would change {'; '.join(changes)}"
        raise FailedPreconditionError(f"{cause}.\n{_ADVICE}")


def _read_as_0_8(name: str, sources: Sources, context: LoadContext) -> Stack:
    context = replace(context, as_0_8=True, environment=sources.variables().values | {**os.environ})
    return build_stack(name, load_documents(sources.documents(), context), context)


def _command(container: api.ContainerSpec) -> list[str]:
    return [*container.command, *container.args]


def _settings(spec: api.ServiceSpec, *, is_old: bool) -> Iterator[tuple[str, object]]:
    """Yield the variables, and for a stack from before 0.9.0 whatever else the rules affect."""
    container = spec.task.container
    for entry in container.env:
        yield f"the variable {entry.partition('=')[0]}", entry
    if is_old:
        yield "the command", _command(container)
        yield "the health check", list(container.healthcheck.test)
        yield "the secrets", sorted(item.file.name for item in container.secrets)
        yield "the configs", sorted(item.file.name for item in container.configs)
        yield "the aliases", {alias for item in spec.task.networks for alias in item.aliases}
        yield "the mounts", sorted((item.target, item.source) for item in container.mounts)
        yield "working_dir", container.dir
        for label, text in sorted({**spec.annotations.labels, **container.labels}.items()):
            yield f"the label {label}", text


async def _has_data(control: Control, item: api.Secret | api.Config, data: bytes) -> bool:
    if isinstance(item, api.Config):
        return bool(item.spec.data == data)
    request = GetSecretMatchRequest(secret_id=item.id, sha256=hashlib.sha256(data).digest())
    return bool((await control.releases.GetSecretMatch(request)).matches)
