"""The `deploy` command."""

import contextlib
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import click

from swarmd.api.protos.revisions_pb2 import (
    FileChoices,
    ListStackRevisionsRequest,
    ListStackRevisionsResponse,
)
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.commands.stack import files
from swarmd.ctl.completion import complete_files
from swarmd.ctl.compose import other_formats, variables
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.daily import optional_files, stack_names
from swarmd.ctl.output.render import warn_wrapped
from swarmd.ctl.release_links import describe_stale_shell, leads_to
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.settings import current_settings
from swarmd.ctl.stacks import attempts
from swarmd.ctl.stacks.sources import STDIN, Sources, absolute
from swarmd.ctl.supervisord import detection
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, SwarmError
from swarmd.rules.labels import STACK

_FILE_NAMES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")


class _DeployCommand(attempts.UpdateCommand):
    derives_name = True

    def invoke(self, ctx: click.Context) -> Any:
        settings = current_settings(ctx)
        if settings.first_start is not None and not settings.hosts:
            raise click.ClickException(
                "swarmd has not been started yet: run `swarmd start`, and then deploy again"
            )
        return super().invoke(ctx)


@click.command(
    cls=_DeployCommand,
    examples="swarmctl deploy\nswarmctl deploy --name staging compose.yml compose.staging.yml",
)
@click.argument("paths", metavar="[FILE]...", nargs=-1, shell_complete=complete_files)
@click.option("--name", help="Name of the stack (default: `name` in the file, or its directory)")
@files.deploy_options
@deployment_options
@with_control
async def deploy(
    control: Control,
    paths: tuple[str, ...],
    name: str | None,
    env_paths: tuple[str, ...],
    options: Options,
    **flags: Any,
) -> int:
    """Deploy a Compose file, and roll back if that fails

    The default is the compose.yml or docker-compose.yml of this directory. Later files override
    earlier ones. Only the programs that have changed are restarted.

    This asks once whether to use .env and compose.override.yml. The stack remembers the answer,
    and also any --env-file that you name on a terminal. Until then, a script must name its files.

    FILE can also be this server's supervisord.conf. swarmd then replaces that supervisord, and
    supervisorctl keeps working.
    """
    if name is not None and not name.strip():
        raise click.BadParameter("the name is empty", param_hint="--name")
    if name is None and STDIN in paths:
        raise click.UsageError("A file from standard input needs --name.")
    if name and not flags["dry_run"]:
        attempts.remember(control.settings, name)
    is_relative = not (paths and (paths[0] == STDIN or Path(paths[0]).is_absolute()))
    if is_relative and (problem := describe_stale_shell()):
        raise FailedPreconditionError(problem)
    sources = Sources(tuple(map(find_file, paths or (".",))), env_paths, as_compose=True)
    options = replace(options, is_daily=True)
    if path := detection.find_file(control.settings, sources.paths):
        from swarmd.ctl.supervisord.deploy import choose_name  # noqa: PLC0415 - slow to import

        name, choices = name or await choose_name(control, path), None
    else:
        finds_override = not paths or (len(paths) == 1 and sources.paths != paths)
        project = _Project(control, name, finds_override, flags["dry_run"], options)
        name, sources, choices = await project.resolve(sources)
    if not flags["dry_run"]:
        attempts.remember(control.settings, name)
    return await files.deploy(
        control,
        name,
        sources=sources,
        choices=choices,
        rollback_on_failure=True,
        options=options,
        **flags,
    )


def find_file(path: str) -> str:
    """Return the path of a file, or that of a directory's Compose file."""
    if path == STDIN:
        return path
    place = absolute(path)
    if not (path and place.exists()):
        raise InvalidArgumentError(f"file {path!r} does not exist; to name the stack, use --name")
    if not place.is_dir():
        return path
    found = [str(file) for name in _FILE_NAMES if (file := Path(path, name)).exists()]
    if len({Path(file).resolve() for file in found}) > 1:
        both = " and ".join(found[:2])
        raise InvalidArgumentError(f"{place} has both {both}: name the file to deploy")
    if not found:
        others = (other_formats.describe(str(file)) for file in sorted(Path(path).glob("*")))
        advice = next(filter(None, others), "name the file to deploy")
        raise InvalidArgumentError(f"{place} has no compose.yml: {advice}")
    return found[0]


@dataclass(slots=True)
class _Project:
    """Finds the stack of some Compose files, and the optional files that it uses."""

    control: Control
    name: str | None
    finds_override: bool
    dry_run: bool
    options: Options
    _histories: dict[str, ListStackRevisionsResponse] = field(default_factory=dict)

    async def resolve(self, sources: Sources) -> tuple[str, Sources, FileChoices | None]:
        """Return the stack's name, its sources, and its choices if they have changed."""
        stacks, name = await _stacks(self.control), self.name
        try:
            name = name or await self._guess_name(sources, stacks)
            stored = (await self._history(name)).file_choices if name in stacks else FileChoices()
            chooser = optional_files.Chooser(name, stored, dry_run=self.dry_run)
            sources = chooser.choose(sources, finds_override=self.finds_override)
            name = self.name or _declared_name(sources) or name
        except SwarmError:
            # A rollback after this failure must not undo the stack's last deployment.
            for stack in () if self.dry_run else stacks:
                if stack == name or (not name and await self._is_from(stack, sources)):
                    await attempts.reject(self.control, stack)
            raise
        for text in optional_files.list_ignored(
            sources, name, has_files=not self.finds_override, has_name=bool(self.name)
        ):
            if name not in stacks:
                raise FailedPreconditionError(text)
            warn_wrapped(text)
        if name not in stacks and STDIN not in sources.paths:
            own = _service_names(sources)
            alike = {stack for stack in stacks if await self._has_any(stack, own)}
            stack_names.warn_about_copies(name, sources.project, await self._directories(alike))
        if not (self.name or _declared_name(sources)):
            sources = replace(sources, is_release=stack_names.is_links_name(name, sources.project))
        for path in chooser.recalled:
            self.options.remark(f"Using {path}")
        return name, sources, None if chooser.choices == stored else chooser.choices

    async def _guess_name(self, sources: Sources, stacks: set[str]) -> str:
        """Return the name in the files, or else the directory's unless another directory has it."""
        complete = optional_files.with_all(sources, finds_override=self.finds_override)
        with contextlib.suppress(SwarmError):  # an optional file may set the name
            if (other := _declared_name(complete)) in stacks:
                choices = (await self._history(other)).file_choices
                if choices.env_files.paths or choices.override.paths:
                    return other
        sources.documents()  # an invalid file has no name
        with contextlib.suppress(ComposeError):  # `.env` may have a required variable
            if declared := _declared_name(sources):
                return declared
        name = stack_names.of_directory(sources.project)
        if name in stacks and await self._is_from(name, sources):
            return name  # the usual case, which needs no other stack's history
        directories = await self._directories(stacks)
        if (name := stack_names.choose(sources.project, directories)) in stacks:
            stack_names.warn_about_copies(name, sources.project, directories)
        else:
            services = _service_names(sources)
            for stack in sorted(stacks):
                history = await self._history(stack)
                stack_names.refuse_second_copy(name, sources.project, services, stack, history)
        return name

    async def _directories(self, stacks: set[str]) -> dict[str, str]:
        return {stack: (await self._history(stack)).directory for stack in stacks}

    async def _has_any(self, stack: str, services: set[str]) -> bool:
        return bool(services & stack_names.list_members(stack, await self._history(stack)))

    async def _is_from(self, stack: str, sources: Sources) -> bool:
        return leads_to((await self._history(stack)).directory, sources.directory)

    async def _history(self, stack: str) -> ListStackRevisionsResponse:
        if stack not in self._histories:
            request = ListStackRevisionsRequest(name=stack)
            self._histories[stack] = await self.control.releases.ListStackRevisions(request)
        return self._histories[stack]


def _service_names(sources: Sources) -> set[str]:
    files = (item.value for item in sources.documents() if isinstance(item.value, dict))
    sections = (file.get("services") for file in files)
    return {str(name) for section in sections if isinstance(section, dict) for name in section}


def _declared_name(sources: Sources) -> str:
    """Return the top-level `name` of the files, or ""."""
    environment = sources.context().environment
    for document in reversed(sources.documents()):
        if isinstance(document.value, dict) and (text := document.value.get("name")):
            try:
                return variables.substitute(str(text), environment, as_compose=True)
            except ComposeError as error:
                raise ComposeError(error.reason, ("name",), file=document.name) from error
    return ""


async def _stacks(control: Control) -> set[str]:
    members = await list_labelled(control, "service", {STACK: ""})
    return {service.spec.annotations.labels[STACK] for service in members} - {""}
