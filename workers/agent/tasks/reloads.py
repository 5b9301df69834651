"""Replace a running task's secrets and configs, and reload its program."""

from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules.lifecycle import reloads
from swarmd.rules.settings import options
from workers.agent.executors import Controller, Reloadable, RunsCommands
from workers.agent.executors.errors import ExecutorError, RejectedError, TemporaryError

log = get_logger(__name__)

_RETRY_SECONDS: Final = 1.0

Mask = Callable[[str], str]


async def reload_task(
    task: api.Task, create_controller: Callable[[], Controller], clock: Clock, mask: Mask
) -> str:
    """Reload the task, retrying temporary errors. Return the status error, or "" on success.

    `create_controller` returns a controller that has the task's current secrets and configs.
    """
    while True:
        try:
            await _reload_once(task, create_controller(), mask)
        except TemporaryError as error:
            log.debug("reload delayed", extra=fields(task=tasks.name(task), reason=error))
            await clock.sleep(_RETRY_SECONDS)
        except ExecutorError as error:
            log.warning("reload failed", extra=fields(task=tasks.name(task), reason=error))
            return TaskCondition.RELOAD_FAILED.text(error)
        else:
            log.info("task reloaded", extra=fields(task=tasks.name(task)))
            return ""


async def run_command(task: api.Task, controller: Controller | None, mask: Mask) -> None:
    """Run the task's reload command, or raise ExecutorError."""
    if not (reloads.has_command(task) and isinstance(controller, RunsCommands)):
        raise RejectedError("the task has no reload command")
    try:
        await controller.run_reload_command()
    except TemporaryError:
        raise
    except ExecutorError as error:
        raise ExecutorError(mask(str(error))) from error


async def _reload_once(task: api.Task, controller: Controller, mask: Mask) -> None:
    try:
        signum, has_command = options.of_task(task).reload_signal, reloads.has_command(task)
        if not (signum or has_command) or not isinstance(controller, Reloadable):
            raise RejectedError("this task cannot be reloaded")
        await controller.replace_files()
        if signum and not has_command:
            await controller.signal(signum)
        else:
            await run_command(task, controller, mask)
    finally:
        await controller.close()
