"""Name a stack after its project's directory, which a link can switch to another release.

`stacks` has the directory of every stack's last deployment, which is "" if it is unknown.
"""

import os
import re
from collections.abc import Collection, Mapping
from pathlib import Path

from swarmd.api.protos.revisions_pb2 import ListStackRevisionsResponse
from swarmd.ctl import release_links
from swarmd.ctl.output.render import daily_command, warn_wrapped
from swarmd.ctl.release_links import are_releases, has_link, leads_to, resolve
from swarmd.errors import FailedPreconditionError, InvalidArgumentError


def of_directory(directory: Path) -> str:
    """Return the default name. Many projects have a `current` link, so its parent names them."""
    if directory.name == release_links.CURRENT and directory.is_symlink():
        directory = directory.parent
    return re.sub(r"[^a-z0-9_-]", "", directory.name.lower()).strip("_-")


def is_links_name(name: str, directory: Path) -> bool:
    """Return whether the name comes from a link."""
    return name == of_directory(directory) != of_directory(resolve(directory))


def choose(directory: Path, stacks: Mapping[str, str]) -> str:
    """Return the directory's stack, or a name for a new one. Raise SwarmError if that is unsafe."""
    name, copies = of_directory(directory), _find_copies(directory, stacks)
    if name in copies:
        return name
    here = [stack for stack in copies if leads_to(stacks[stack], directory)]
    for stack in here:
        if _has_default_name(stack, Path(stacks[stack])):
            return stack
    if not name:
        raise InvalidArgumentError(f"{directory} is no name for a stack: choose one with --name")
    if name in stacks:
        raise FailedPreconditionError(
            f"stack {name} was deployed from {stacks[name] or 'an unknown directory'}, so nothing"
            f" was changed: add `--name {name}` to update it from here, or choose another name"
        )
    if copies and (has_link(directory) or copies != here):
        raise FailedPreconditionError(
            f"stack {copies[-1]} already runs this project, from {stacks[copies[-1]]}, so nothing"
            f" was changed: add `--name {copies[-1]}` to update it, or `--name {name}` to run a"
            " second copy"
        )
    if (link := release_links.find_unnamed_link(directory)) and of_directory(link) != name:
        warn_wrapped(
            f"{link} points to this directory, but the stack is named {name}. For all releases"
            f" to update one stack, deploy each with the same --name"
        )
    return name


def refuse_second_copy(
    name: str,
    directory: Path,
    services: Collection[str],
    stack: str,
    history: ListStackRevisionsResponse,
) -> None:
    """Refuse a new stack if another runs its services from here, or has moved here."""
    own, members, last = set(services), list_members(stack, history), history.directory
    if not own & members:
        return
    if any(leads_to(text, directory) for text in (last, *history.earlier_directories)):
        source = str(directory)
    elif _is_gone(last) and (own <= members or members <= own):  # Many projects have a `db`.
        source = f"{last}, which no longer exists"
    else:
        return
    raise FailedPreconditionError(
        f"stack {stack} already runs these services, from {source}, so nothing was changed: add"
        f" `--name {stack}` to update it, or `--name {name}` to run both"
    )


def list_members(stack: str, history: ListStackRevisionsResponse) -> set[str]:
    """Return the stack's services as its files name them."""
    names = history.revisions[-1].members if history.revisions else ()
    return {name.removeprefix(f"{stack}_") for name in names}


def _is_gone(directory: str) -> bool:
    """A directory without a parent does not count, because it may be on another computer."""
    parent = Path(directory).parent
    return bool(directory) and not os.path.lexists(directory) and os.access(parent, os.X_OK)


def warn_about_copies(name: str, directory: Path, stacks: Mapping[str, str]) -> None:
    """Name the project's other stacks. For an existing stack, omit those named on purpose."""
    for stack in _find_copies(directory, stacks):
        if stack != name and (name not in stacks or _has_default_name(stack, Path(stacks[stack]))):
            warn_wrapped(
                f"stack {stack} also runs this project, from {stacks[stack]}. If {name} replaces"
                f" it, run `{daily_command(f'rm {stack}')}`"
            )


def _find_copies(directory: Path, stacks: Mapping[str, str]) -> list[str]:
    """Return the stacks from this directory and from the project's other releases."""
    return [
        stack
        for stack, text in sorted(stacks.items())
        if leads_to(text, directory) or (text and are_releases(Path(text), directory))
    ]


def _has_default_name(stack: str, directory: Path) -> bool:
    """Include the stored names of 0.7.0, which are those of the release behind a link."""
    if stack == of_directory(directory):
        return True
    release = of_directory(resolve(directory))
    return has_link(directory) and release_links.differ_only_in_version(stack, release)
