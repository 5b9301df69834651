"""The common runtime of subprocesses: event loop, IPC, signals, logging and exit status.

    if __name__ == "__main__":
        run_worker("agent", main)

`main` is cancelled on SIGTERM or if the parent exits, and must then clean up and return.
"""

import asyncio
import gc
import logging
import os
import select
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, NoReturn

from swarmd import __version__
from swarmd.common import logs
from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import sleep_aligned
from swarmd.config import NodeConfig
from swarmd.errors import (
    CannotBootError,
    CorruptStateError,
    ExitStatus,
    NeedsRepairError,
    NodeRemovedError,
    ResourceExhaustedError,
    SwarmError,
)
from swarmd.ipc import messages
from swarmd.ipc.environment import ALIVE_SECONDS, LOCK_FD, ORPHAN_SECONDS, STATUS_FD, WATCHED_PARENT
from swarmd.ipc.messages import (
    Alive,
    BadMessageError,
    Configure,
    Down,
    Failed,
    LogLevel,
    Stopping,
    UnlockKey,
    Up,
)
from swarmd.ipc.parent_link import ParentLink
from swarmd.ipc.pipe import LineReader, LineWriter
from swarmd.rpc.wakeups import batch_grpc_events
from swarmd.security import unlock_key
from swarmd.state.state_dir import StateDir
from swarmd.system.disks import DISK_ERRORS
from swarmd.system.processes.process import configure_process
from swarmd.system.processes.shortages import ThreadPool, is_shortage
from workers.common.memory_trim import MemoryTrimmer
from workers.common.parent_watchdog import ParentWatchdog

Main = Callable[[ParentLink], Awaitable[None]]
log = logs.get_logger(__name__)
SHARED_THREADS: Final = 16  # A stalled disk blocks about one for each component that writes.
# The default of Python 3.13. With 700, as in 3.11, a large deployment spends 8% on collections.
_GC_THRESHOLD: Final = 2_000


def run_worker(name: str, main: Main) -> NoReturn:
    """Run `main` until it returns or a stop is requested, and then exit the process.

    The status is CLEAN after a return or a stop, CANNOT_BOOT after CannotBootError or
    CorruptStateError (also in an exception group), and FAILED otherwise. Under a parent of another
    version, CANNOT_BOOT becomes FAILED, so that the node restarts with a matching parent.
    """
    logs.set_up(name, "info")
    if STATUS_FD not in os.environ:
        log.error("this program must be started by swarmd")
        sys.exit(ExitStatus.USAGE)
    configure_process()
    gc.set_threshold(_GC_THRESHOLD)
    status = asyncio.run(_run(name, main))
    logging.shutdown()
    # Skip interpreter shutdown, which gRPC and executor threads can delay for seconds.
    os._exit(status)


async def _run(name: str, main: Main) -> ExitStatus:
    batch_grpc_events(asyncio.get_running_loop())
    asyncio.get_running_loop().set_default_executor(ThreadPool(SHARED_THREADS))
    pipes = _ParentPipes(name)
    async with asyncio.TaskGroup() as group:
        heartbeats = group.create_task(
            _send_heartbeats(pipes, float(os.environ.pop(ALIVE_SECONDS, "0.5")))
        )
        worker = group.create_task(_run_main(pipes, main))
        trimmer = group.create_task(MemoryTrimmer(SystemClock()).run())
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, pipes.stop.set)
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, pipes.stop.set)
        stopper = group.create_task(_cancel_on_stop(pipes, worker))
        status = await worker
        heartbeats.cancel()
        trimmer.cancel()
        stopper.cancel()
    return status


class _ParentPipes:
    """The pipes to and from the parent, and the configuration received through them."""

    def __init__(self, name: str) -> None:
        self.stop = asyncio.Event()
        self.link: asyncio.Future[ParentLink] = asyncio.get_running_loop().create_future()
        self.parent_version = ""
        self._name = name
        self._unlock_key = ""
        self._key_file: Path | None = None
        self.writer = LineWriter(int(os.environ.pop(STATUS_FD)))
        stdin_fd = _detach_stdin()
        self._reader = LineReader(stdin_fd, self._on_line, self._on_parent_exit)
        _make_lock_non_inheritable()
        _start_orphan_watchdog(stdin_fd, float(os.environ.pop(ORPHAN_SECONDS, "4")))

    def report(self, message: Up) -> None:
        # Do not queue heartbeats for a parent that is not reading, for example in a debugger.
        if not (isinstance(message, Alive) and self.writer.has_pending):
            self.writer.write(messages.encode(message))

    def _on_line(self, line: bytes) -> None:
        try:
            message = messages.decode_down(line)
        except BadMessageError as error:
            log.warning("ignored a message from the parent", extra=logs.fields(reason=error))
            return
        if isinstance(message, Configure):
            self._configure(message)
        elif isinstance(message, LogLevel):
            _set_log_level(message.level)
        elif isinstance(message, UnlockKey):
            self._unlock_key = message.key
            self._remember_key()
        else:
            self._deliver(message)

    def _configure(self, message: Configure) -> None:
        if self.link.done():
            return
        self.parent_version = message.version
        try:
            config = NodeConfig.from_json(message.config_json)
            logs.set_up(self._name, config.log_level, config.log_format)
        except (ValueError, TypeError, KeyError) as error:
            reason = f"invalid configuration from the parent process: {error!r}"
            self.link.set_exception(CannotBootError(reason))
        else:
            self._unlock_key = self._unlock_key or config.unlock_key
            self._key_file = StateDir(config.state_dir).node_key
            self._remember_key()
            self.link.set_result(ParentLink(config, self.report))

    def _remember_key(self) -> None:
        """Cache the unlock key for all code in this process that accesses the key file."""
        if self._key_file is not None:
            key = unlock_key.parse(self._unlock_key) if self._unlock_key else b""
            unlock_key.cache(self._key_file, key)

    def _on_parent_exit(self) -> None:
        log.warning("parent process exited: stopping")
        self.stop.set()
        self._deliver(None)

    def _deliver(self, message: Down | None) -> None:
        if self.link.done() and self.link.exception() is None:
            self.link.result().deliver(message)


def _set_log_level(level: str) -> None:
    if level in logs.LEVELS:
        logging.getLogger().setLevel(logs.LEVELS[level])
    else:
        log.warning("unknown log level", extra=logs.fields(level=level))


async def _send_heartbeats(pipes: _ParentPipes, period_seconds: float) -> None:
    """Send heartbeats from the event loop, so that they stop if the loop is blocked."""
    watchdog = ParentWatchdog(os.environ.pop(WATCHED_PARENT, "0 0"), period_seconds)
    while True:
        watchdog.check(pipes.writer.unread_bytes)
        pipes.report(Alive(__version__))
        await sleep_aligned(SystemClock(), period_seconds)


async def _cancel_on_stop(pipes: _ParentPipes, worker: asyncio.Task[ExitStatus]) -> None:
    await pipes.stop.wait()
    pipes.report(Stopping())
    worker.cancel()


async def _run_main(pipes: _ParentPipes, main: Main) -> ExitStatus:
    """Run `main` once configured, report any failure, and return the exit status."""
    try:
        await main(await pipes.link)
    except asyncio.CancelledError:
        if not pipes.stop.is_set():
            raise
    except Exception as error:  # noqa: BLE001 - every failure is logged and reported
        return _report_failure(pipes, error)
    return ExitStatus.CLEAN


def _report_failure(pipes: _ParentPipes, error: Exception) -> ExitStatus:
    permanent = _find_permanent_error(error)
    if permanent is not None and pipes.parent_version != __version__:
        message = f"{permanent} (under a swarmd of another version: a restart may help)"
        log.error("cannot boot", extra=logs.fields(reason=message))
        pipes.report(Failed(message, transient=_is_transient(permanent)))
        return ExitStatus.FAILED
    if permanent is not None:
        log.error("cannot boot", extra=logs.fields(reason=permanent))
        pipes.report(Failed(str(permanent), cannot_boot=True, transient=_is_transient(permanent)))
        return ExitStatus.CANNOT_BOOT
    reason = _primary_error(error)
    if isinstance(reason, SwarmError):  # an expected error needs no traceback
        log.error("failed", extra=logs.fields(reason=reason))
        pipes.report(Failed(str(reason), transient=_is_transient(reason)))
    else:
        log.error("failed", exc_info=error)
        pipes.report(Failed(f"{type(reason).__name__}: {reason}", transient=_is_transient(reason)))
    return ExitStatus.FAILED


def _find_permanent_error(error: BaseException) -> BaseException | None:
    """Return the first error that a restart cannot fix, searching exception groups."""
    if isinstance(error, BaseExceptionGroup):
        matches = (_find_permanent_error(nested) for nested in error.exceptions)
        return next((nested for nested in matches if nested is not None), None)
    return error if isinstance(error, CannotBootError | CorruptStateError) else None


def _is_transient(error: BaseException | None) -> bool:
    """Return whether the node should stay up, as while the host or a state file is repaired."""
    if isinstance(error, NodeRemovedError):
        return True
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if is_shortage(error) or (isinstance(error, OSError) and error.errno in DISK_ERRORS):
            return True
        if isinstance(error, ResourceExhaustedError | CorruptStateError | NeedsRepairError):
            return True
        if hasattr(error, "sqlite_errorname"):
            return True
        error = error.__cause__
    return False


def _primary_error(error: BaseException) -> BaseException:
    """Return the first exception in a group, preferring unexpected ones to SwarmErrors."""
    while isinstance(error, BaseExceptionGroup):
        unexpected = error.split(SwarmError)[1] or error
        error = unexpected.exceptions[0]
    return error


def _detach_stdin() -> int:
    """Return a private copy of standard input, so that child processes get /dev/null."""
    stdin_fd = os.dup(0)
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.close(null)
    return stdin_fd


def _make_lock_non_inheritable() -> None:
    """Prevent this process's children from keeping the state directory locked."""
    if LOCK_FD in os.environ:
        os.set_inheritable(int(os.environ.pop(LOCK_FD)), False)


def _start_orphan_watchdog(stdin_fd: int, grace_seconds: float) -> None:
    """Force an exit `grace_seconds` after the parent exits, even if the event loop is blocked."""

    def guard() -> None:
        poll = select.poll()
        poll.register(stdin_fd, 0)  # a hang-up is always reported
        poll.poll()
        time.sleep(grace_seconds)
        os._exit(ExitStatus.FAILED)

    threading.Thread(target=guard, name="orphan-watchdog", daemon=True).start()
