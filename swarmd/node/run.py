"""Run a node as the main program, with signal handling and systemd notifications."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import Final

from swarmd.common import logs
from swarmd.common.concurrency import time_limit
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, ExitStatus, SwarmError
from swarmd.node.errors import NodeBrokenError
from swarmd.node.node import Dependencies, Node
from swarmd.node.signals import Request, RequestQueue
from swarmd.supervision.worker_restarts import Limits
from swarmd.system.processes.process import configure_process
from swarmd.system.service_managers.notify import EXTEND_INTERVAL_SECONDS, extend_timeout, notify
from swarmd.system.service_managers.units import is_host_stopping

log = logs.get_logger(__name__)
READY_TIMEOUT_SECONDS: Final = 60.0  # below the TimeoutStartSec of deploy/swarmd.service
_HUNG_SECONDS: Final = 8.0


async def run_node(
    config: NodeConfig,
    reload: Callable[[], NodeConfig] | None = None,
    dependencies: Dependencies | None = None,
    *,
    on_closed: Callable[[], None] = lambda: None,
) -> int:
    """Run a node until it stops or fails, and return the process exit status.

    This logs `node is ready` after startup. After a failure, the last log line has the reason.
    `reload` is called on SIGHUP to reread the options; only the log level can change at runtime.
    `on_closed` is called before the last log line.
    """
    configure_process()
    logs.set_up("swarmd", config.log_level, config.log_format)
    if dependencies is None and _is_replaced_if_hung():
        dependencies = Dependencies(limits=Limits(parent_seconds=_HUNG_SECONDS))
    node, requests = Node(config, dependencies), RequestQueue()
    with requests.listen_for_signals():
        await node.start()
        try:
            async with asyncio.TaskGroup() as group:
                background = [
                    group.create_task(_handle_requests(requests, node, reload or (lambda: config))),
                    group.create_task(requests.watch_supervisord(os.environ)),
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
    on_closed()
    return _exit_status(error)


def _is_replaced_if_hung() -> bool:
    """Return whether supervisord would start the parent again.

    In a terminal, Ctrl+Z suspends it on purpose. So do tests, to keep a subprocess down.
    """
    return "SUPERVISOR_ENABLED" in os.environ and "TESTS_SUSPEND_SWARMD" not in os.environ


async def _handle_requests(
    requests: RequestQueue, node: Node, reload: Callable[[], NodeConfig]
) -> None:
    while True:
        request = await requests.next()
        with contextlib.suppress(RuntimeError):  # Out of threads: only the node stops.
            # At a reboot, a process manager other than swarmd's unit sends only SIGTERM.
            if request is Request.STOP and await asyncio.to_thread(is_host_stopping):
                request = Request.SHUT_DOWN
        match request:
            case Request.STOP:
                log.info("stopping the node")
                node.ask_to_stop()
            case Request.SHUT_DOWN:
                log.info("stopping the tasks and then the node")
                node.shut_down()
            case Request.KILL:
                node.kill()
                # A subprocess in uninterruptible I/O survives SIGKILL, so do not wait for long.
                asyncio.get_running_loop().call_later(1.0, os._exit, ExitStatus.FAILED)
            case Request.RELOAD:
                _reload(node, reload)


def _reload(node: Node, reload: Callable[[], NodeConfig]) -> None:
    notify(RELOADING="1")
    try:
        config = reload()
        logs.set_up("swarmd", config.log_level, config.log_format)
    except SwarmError as error:
        log.error(  # noqa: TRY400 - an expected error needs no traceback
            "cannot reload: keeping the current configuration", extra=logs.fields(reason=error)
        )
    except Exception:  # an invalid configuration file must not stop the node
        log.exception("cannot reload: keeping the current configuration")
    else:
        node.set_log_level(config.log_level)
        log.info("reloaded", extra=logs.fields(log_level=config.log_level))
    notify(READY="1")


async def _notify_ready(node: Node) -> None:
    """Send READY=1 once the node is ready, or after a timeout.

    A node may wait indefinitely for its unlock key or a manager. systemd would kill it and its
    tasks if it never reported readiness.
    """
    try:
        async with time_limit(READY_TIMEOUT_SECONDS):
            await node.ready.wait()
    except TimeoutError:
        notify(READY="1", STATUS="not ready yet: see `swarmd status`")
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
    log.error("node failed", extra=logs.fields(reason=error))
    return ExitStatus.CANNOT_BOOT if isinstance(error, CannotBootError) else ExitStatus.FAILED
