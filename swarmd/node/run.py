"""run_node: be a node until a signal ends it; what `swarmd run` does."""

import asyncio
import os
from collections.abc import Callable
from typing import Final

from swarmd import logs
from swarmd.clock import time_limit
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, ExitStatus, SwarmError
from swarmd.node.errors import NodeBrokenError
from swarmd.node.node import Dependencies, Node
from swarmd.node.notify import EXTEND_INTERVAL_SECONDS, extend_timeout, notify
from swarmd.node.signals import Request, RequestQueue, listen_for_signals, watch_supervisord
from swarmd.system.process import configure_process

log = logs.get_logger(__name__)
READY_TIMEOUT_SECONDS: Final = 60.0  # below the TimeoutStartSec of deploy/swarmd.service


async def run_node(
    config: NodeConfig,
    reload: Callable[[], NodeConfig] | None = None,
    means: Dependencies | None = None,
) -> int:
    """Run a node until it is stopped or fails; the exit status for the process.

    Logs `node is ready` when it is, and as the last line why it ended, after an error. `reload`
    rereads the options on SIGHUP; the log level is the one that can change while it runs.
    """
    configure_process()
    logs.set_up("swarmd", config.log_level, config.log_format)
    node, wishes = Node(config, means), RequestQueue()
    with listen_for_signals(wishes):
        await node.start()
        try:
            async with asyncio.TaskGroup() as group:
                background = [
                    group.create_task(_fulfil(wishes, node, reload or (lambda: config))),
                    group.create_task(watch_supervisord(wishes, os.environ)),
                    group.create_task(_notify_ready(node)),
                    group.create_task(_notify_stopping(node)),
                ]
                error = await node.err()
                for task in background:
                    task.cancel()
        except ExceptionGroup as failures:
            log.exception("node failed unexpectedly")
            node.ask_to_stop()
            await node.err()
            error = NodeBrokenError(f"internal error: {failures.exceptions[0]!r}")
    return _exit_status(error)


async def _fulfil(wishes: RequestQueue, node: Node, reload: Callable[[], NodeConfig]) -> None:
    while True:
        match await wishes.next():
            case Request.STOP:
                log.info("stopping the node")
                node.ask_to_stop()
            case Request.SHUT_DOWN:
                log.info("stopping the tasks and then the node")
                node.shut_down()
            case Request.KILL:
                node.kill()
                # A process can be out of reach even of SIGKILL, in a call to a dead disk, say.
                asyncio.get_running_loop().call_later(1.0, os._exit, ExitStatus.FAILED)
            case Request.RELOAD:
                _reload(node, reload)


def _reload(node: Node, reload: Callable[[], NodeConfig]) -> None:
    notify(RELOADING="1")
    try:
        config = reload()
        logs.set_up("swarmd", config.log_level, config.log_format)
    except SwarmError as error:
        log.error(  # noqa: TRY400  the sentence says it all
            "cannot reload: keeping the current configuration", extra=logs.fields(reason=error)
        )
    except Exception:  # a mistake in a hand-edited file must not end the node
        log.exception("cannot reload: keeping the current configuration")
    else:
        node.set_log_level(config.log_level)
        log.info("reloaded", extra=logs.fields(log_level=config.log_level))
    notify(READY="1")


async def _notify_ready(node: Node) -> None:
    """systemd ends, tasks and all, what is not ready in time: a node that waits is started, too.

    It may wait for its unlock key, or for a manager that is down.
    """
    try:
        async with time_limit(READY_TIMEOUT_SECONDS):
            await node.ready.wait()
    except TimeoutError:
        notify(READY="1", STATUS="not ready yet: `swarmd status` says why")
        await node.ready.wait()
    notify(READY="1", STATUS="ready")


async def _notify_stopping(node: Node) -> None:
    await node.stopped.wait()
    if os.environ.get("SUPERVISOR_ENABLED"):
        # STOPPING=1 applies to the whole unit: systemd would kill supervisord and the tasks.
        notify(STATUS="stopping")
    else:
        notify(STOPPING="1", STATUS="stopping")
    while True:
        await asyncio.sleep(EXTEND_INTERVAL_SECONDS)
        extend_timeout()


def _exit_status(error: SwarmError | None) -> ExitStatus:
    if error is None:
        log.info("node is stopped")
        return ExitStatus.CLEAN
    notify(STATUS=str(error))
    log.error("node ended", extra=logs.fields(reason=error))
    return ExitStatus.CANNOT_BOOT if isinstance(error, CannotBootError) else ExitStatus.FAILED
