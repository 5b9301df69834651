"""Replace a running task's secrets and configs, and send it the reload signal."""

from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.settings import options
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from workers.agent.executors import Controller, Reloadable
from workers.agent.executors.errors import ExecutorError, RejectedError, TemporaryError

log = get_logger(__name__)

_RETRY_SECONDS: Final = 1.0


async def reload_task(
    task: api.Task, create_controller: Callable[[], Controller], clock: Clock
) -> str:
    """Reload the task, retrying temporary errors. Return the status error, or "" on success.

    `create_controller` returns a controller that has the task's current secrets and configs.
    """
    while True:
        try:
            await _reload_once(task, create_controller())
        except TemporaryError as error:
            log.debug("reload delayed", extra=fields(task=tasks.name(task), reason=error))
            await clock.sleep(_RETRY_SECONDS)
        except ExecutorError as error:
            log.warning("reload failed", extra=fields(task=tasks.name(task), reason=error))
            return TaskCondition.RELOAD_FAILED.text(error)
        else:
            log.info("task reloaded", extra=fields(task=tasks.name(task)))
            return ""


async def _reload_once(task: api.Task, controller: Controller) -> None:
    try:
        signum = options.of_task(task).reload_signal
        if signum is None or not isinstance(controller, Reloadable):
            raise RejectedError("this task cannot be reloaded")
        await controller.replace_files()
        await controller.signal(signum)
    finally:
        await controller.close()
