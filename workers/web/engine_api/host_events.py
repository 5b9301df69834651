"""Container events for host processes, derived from changes to this node's tasks."""

import time
from collections.abc import AsyncGenerator, Iterator, Mapping

from swarmd import api
from swarmd.api import tasks
from swarmd.common.concurrency import time_limit
from swarmd.features.docker_json.tables import JsonObject
from workers.web.engine_api import local_tasks, queries
from workers.web.engine_api.host_processes import container_labels, container_name
from workers.web.engine_api.timestamps import NANO
from workers.web.host import Host


async def follow(
    host: Host, filters: queries.Filters, since: int, until: int
) -> AsyncGenerator[JsonObject, None]:
    """Yield matching events. The history contains only each task's creation and latest change."""
    snapshots, known = local_tasks.follow(host), None
    while known is None or not 0 < until <= time.time_ns():
        try:
            is_bounded = until and known is not None
            async with time_limit(until / NANO - time.time() if is_bounded else None):
                snapshot = await anext(snapshots)
        except TimeoutError:
            return
        current = {task.id: task for task in local_tasks.started_processes(snapshot)}
        events = _history(current) if known is None else changes(known, current, time.time_ns())
        for event in sorted(events, key=lambda event: event["timeNano"]):
            is_in_range = since <= event["timeNano"] <= (until or event["timeNano"])
            if is_in_range and _matches(event, filters):
                yield event
        known = current


def _history(current: Mapping[str, api.Task]) -> Iterator[JsonObject]:
    for task in current.values():
        yield _event(task, "create", task.meta.created_at.ToNanoseconds())
        action = "die" if tasks.is_terminal(task) else "start"
        yield _event(task, action, task.status.timestamp.ToNanoseconds())


def changes(
    before: Mapping[str, api.Task], after: Mapping[str, api.Task], now: int
) -> Iterator[JsonObject]:
    """Yield the events between two snapshots of started tasks, including skipped states."""
    for task in after.values():
        old, timestamp = before.get(task.id), task.status.timestamp.ToNanoseconds()
        was_running = old is not None and not tasks.is_terminal(old)
        if old is None:
            yield _event(task, "create", timestamp)
        is_new_run = old is None or (
            not tasks.is_terminal(task)
            and (not was_running or old.status.container.pid != task.status.container.pid)
        )
        if is_new_run and was_running:
            yield _event(task, "die", timestamp)
        if is_new_run:
            yield _event(task, "start", timestamp)
        if tasks.is_terminal(task) and (is_new_run or was_running):
            yield _event(task, "die", timestamp)
    for task in before.values():
        if task.id not in after:
            if not tasks.is_terminal(task):
                yield _event(task, "die", now)
            yield _event(task, "destroy", now)


def _event(task: api.Task, action: str, timestamp: int) -> JsonObject:
    attributes = container_labels(task) | {"image": "host", "name": container_name(task)}
    if action == "die" and tasks.is_terminal(task):
        attributes["exitCode"] = str(task.status.container.exit_code)
    return {
        "status": action,
        "id": task.id,
        "from": "host",
        "Type": "container",
        "Action": action,
        "Actor": {"ID": task.id, "Attributes": attributes},
        "scope": "local",
        "time": timestamp // NANO,
        "timeNano": timestamp,
    }


def _matches(event: JsonObject, filters: queries.Filters) -> bool:
    attributes = event["Actor"]["Attributes"]
    tests = {
        "type": lambda value: value == "container",
        "event": lambda value: value == event["Action"],
        "image": lambda value: value in ("host", "host:latest"),
        "container": lambda value: (
            event["id"].startswith(value) or attributes["name"].startswith(value)
        ),
    }
    selects_other_objects = filters.keys() - {*tests, "label", "scope"}
    return not selects_other_objects and queries.matches(filters, attributes, tests)
