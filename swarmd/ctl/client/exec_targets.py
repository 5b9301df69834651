"""Select the task in which exec and cp run."""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.exec_pb2 import RunOneOffRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_tasks, resolve
from swarmd.ctl.output.table import printable
from swarmd.errors import FailedPreconditionError, NotFoundError

_STARTED: Final = (api.TaskState.STARTING, api.TaskState.RUNNING)
_QUIET_SECONDS: Final = 2.0


def invoking_user() -> str:
    """Return the user who ran sudo, if any. The manager sees only the effective user."""
    return os.environ.get("SUDO_USER", "")


async def find_task(control: Control, target: str) -> api.Task:
    """Return a started task, given a service, a replica such as web.2, or a task ID."""
    try:
        service = await resolve(control, "service", target)
    except NotFoundError:
        try:
            task: api.Task = await resolve(control, "task", target)
        except NotFoundError:
            raise NotFoundError("program", target) from None
        if task.status.state not in _STARTED:
            state = tasks.state_name(task.status.state).lower()
            raise FailedPreconditionError(f"{target} is not running: it is {state}") from None
        return task
    if (best := select(await list_tasks(control, service_ids=[service.id]))) is None:
        name = service.spec.annotations.name
        raise FailedPreconditionError(
            f"{name} is not running: to run a command from its definition, use"
            f" `swarmd exec --one-off {name} COMMAND`"
        )
    return best


def select(candidates: Sequence[api.Task]) -> api.Task | None:
    """Return the first started replica, preferring healthy ones that are not being stopped."""

    def rank(task: api.Task) -> tuple[bool, bool, int, str]:
        is_stopping = task.desired_state >= api.TaskState.SHUTDOWN
        return is_stopping, not tasks.is_running(task), task.slot, task.node_id

    started = (task for task in candidates if task.status.state in _STARTED)
    return min(started, key=rank, default=None)


@asynccontextmanager
async def one_off_task(control: Control, service_name: str, node: str) -> AsyncIterator[api.Task]:
    """Start a task from a service's definition. The manager deletes it after the block."""
    service = await resolve(control, "service", service_name)
    node_id = (await resolve(control, "node", node)).id if node else ""
    call = control.one_off.RunOneOff(RunOneOffRequest(service_id=service.id, node_id=node_id))
    try:
        yield await _wait_running(call)
    finally:
        call.cancel()


async def _wait_running(call: Any) -> api.Task:
    """Wait for the task to run, and report what it is waiting for if that takes a while."""
    notice: asyncio.TimerHandle | None = None
    try:
        async for response in call:
            task: api.Task = response.task
            state, reason = tasks.state_name(task.status.state).lower(), task.status.err
            if tasks.is_running(task):
                return task
            if tasks.is_terminal(task):
                raise FailedPreconditionError(
                    f"the one-off command did not start: {reason or state}"
                )
            if notice is not None:
                notice.cancel()
            text = printable(f"Waiting for the one-off command: {reason or state}")
            notice = asyncio.get_running_loop().call_later(_QUIET_SECONDS, _report, text)
    finally:
        if notice is not None:
            notice.cancel()
    raise FailedPreconditionError("the one-off command was removed before it started")


def _report(text: str) -> None:
    with suppress(OSError):
        click.echo(text, err=True)
