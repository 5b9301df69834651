"""Resolve the arguments of the log commands to services, tasks and removed tasks."""

import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.ctl.client import programs
from swarmd.ctl.client.connection import CALL_TIMEOUT_SECONDS, Control
from swarmd.ctl.client.resolve import (
    display_name,
    list_all,
    list_named,
    list_stack_objects,
    list_tasks,
    resolve,
)
from swarmd.errors import NotFoundError
from swarmd.rules.runtime import task_logs

_REPLICA: Final = re.compile(r"(.+)\.([1-9][0-9]{0,8})")
_TASK_ID: Final = re.compile(  # alone, or in the prefix of a line
    rf"(?:[^.]+\.){{0,2}}([0-9a-z]{{{task_logs.MIN_PREFIX_CHARS},}})(?:@.*)?"
)
_LAST_LINE: Final = -2


@dataclass(slots=True)
class Sources:
    """The sources of the requested logs."""

    services: dict[str, str] = field(default_factory=dict)  # names by ID
    tasks: list[api.Task] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)  # see task_logs.selects_removed
    has_task_ids: bool = False


async def find_sources(control: Control, kinds: Sequence[str], names: Sequence[str]) -> Sources:
    """Look up each name in `kinds`, in order, and then among the removed tasks."""
    sources = Sources()
    if not names:
        sources.services = {
            item.id: display_name(item) for item in await list_all(control, "service")
        }
    for typed in names:
        is_daily = "program" in kinds
        match = await programs.find(control, typed, accepts_all=True) if is_daily else None
        if match and not match.replica:
            sources.services |= {item.id: display_name(item) for item in match.services}
            continue
        name = match.name if match else typed
        if "stack" in kinds:
            await _add_stack(control, name, sources)
            continue
        found = "service" in kinds and (
            await _add_service(control, name, sources) or await _add_replica(control, name, sources)
        )
        sources.has_task_ids |= not found
        if not (found or await _add_task(control, name, sources)):
            if is_daily:
                (await programs.read_names(control)).resolve(name)  # its error suggests a name
            raise NotFoundError("replica" if is_daily else " or ".join(kinds), name)
    return sources


async def _add_stack(control: Control, name: str, sources: Sources) -> None:
    if not (name and (services := await list_stack_objects(control, "service", name))):
        raise NotFoundError("stack", name)
    sources.services |= {service.id: key for key, service in services.items()}


async def _add_service(control: Control, name: str, sources: Sources) -> bool:
    try:
        service = await resolve(control, "service", name)
    except NotFoundError:
        return False
    sources.services[service.id] = display_name(service)
    return True


async def _add_replica(control: Control, name: str, sources: Sources) -> bool:
    match = _REPLICA.fullmatch(name)
    if not match or not (
        service := (await list_named(control, "service", [match[1]])).get(match[1])
    ):
        return False
    listed = await list_tasks(control, service_ids=[service.id])
    tasks = [task for task in listed if display_name(task) == name]
    started = [task for task in tasks if task.node_id]
    key = task_logs.replica_key(service.id, int(match[2]))
    if not (tasks or await has_lines(control, api.LogSelector(task_ids=[key]))):
        return False
    sources.tasks += started or tasks
    sources.removed.append(key)
    return True


async def _add_task(control: Control, name: str, sources: Sources) -> bool:
    match = _TASK_ID.fullmatch(name)
    for candidate in dict.fromkeys((name, match[1] if match else name)):
        with contextlib.suppress(NotFoundError):
            sources.tasks.append(await resolve(control, "task", candidate))
            return True
    if not (match and await has_lines(control, api.LogSelector(task_ids=[match[1]]))):
        return False
    sources.removed.append(match[1])
    return True


async def has_lines(control: Control, selector: api.LogSelector) -> bool:
    """Return whether any node has a line of these tasks."""
    request = api.SubscribeLogsRequest(
        selector=selector,
        options=api.LogSubscriptionOptions(tail=_LAST_LINE),
    )
    responses = control.logs.SubscribeLogs(request, timeout=CALL_TIMEOUT_SECONDS)
    try:
        async for response in responses:
            if response.messages:
                return True
    finally:
        responses.cancel()
    return False
