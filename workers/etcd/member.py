"""Supervision and status of the etcd process."""

import asyncio
import json
import os
import re
import signal
import stat
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

import humanize
import psutil

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import NeedsRepairError, SwarmError
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.store.etcd import EtcdClient
from swarmd.store.quota import format_alarm
from workers.etcd.latency import LatencyMonitor

log = get_logger(__name__)
CLIENT_SOCKET: Final = "client:0"
DATA_DIR: Final = Path("data")
_STOP_SECONDS: Final = 4.0
_MAX_LINE_BYTES: Final = 1 << 20  # etcd logs every key of a slow request
_FATAL: Final = frozenset({"fatal", "panic"})
# Fatal messages that indicate corrupt files, which a restart cannot fix. Non-fatal messages, such
# as those about broken connections, can contain the same words.
_CORRUPTION: Final = re.compile(
    r"\b(crc|corrupt\w*|checksum|walpb|unexpected EOF|invalid database|freepages)\b|(^|: )snap: "
)
_TOO_MANY_LEARNERS: Final = "too many learner members"
_PROMOTIONS_LOST: Final = (
    "etcd 3.6 treats the other managers as learners because etcd 3.5 before 3.5.26 did not record"
    " their promotion. Install etcd 3.5.26 or a later 3.5 on every manager, restart each one, and"
    " then upgrade to 3.6"
)


class RemovedError(SwarmError):
    """The local member was removed from the etcd cluster."""


class Member:
    """The local etcd process.

    `directory` is its working directory, which messages refer to as `display_path`. `command` is
    called at every start, so the command line lists the current members.
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        display_path: Path,
        command: Callable[[], Sequence[str]],
        latency: LatencyMonitor,
    ) -> None:
        self.latency = latency
        self._name = name
        self._directory = directory
        self._display_path = display_path
        self._command = command
        self._process: asyncio.subprocess.Process | None = None
        self._last_message = ""
        self._corruption = ""

    async def supervise(self, clock: Clock, rng: Random) -> None:
        """Run etcd and restart it after expected exits. Other errors from `run` propagate.

        A member without data is restarted because it cannot initialize while its peers are down. A
        removed member is restarted slowly until its manager learns of the removal and stops it.
        """
        backoff, removed_backoff = Backoff(0.2, 3.0, rng), Backoff(3.0, 30.0, rng)
        while True:
            try:
                await self.run()
            except NeedsRepairError:
                raise
            except SwarmError as error:
                retry = removed_backoff if isinstance(error, RemovedError) else backoff
                if retry is backoff and self._has_data():
                    raise
                delay = retry.next()
                log.warning("etcd exited", extra=fields(reason=error, retry_seconds=delay))
                await clock.sleep(delay)

    async def run(self) -> None:
        """Run etcd until cancelled.

        Raises SwarmError if etcd exits, or NeedsRepairError if its data is unusable.
        """
        for socket_name in (CLIENT_SOCKET, f"{self._name}:0"):
            (self._directory / socket_name).unlink(missing_ok=True)  # etcd creates them again
        _repair_permissions(self._directory / DATA_DIR)
        self._process = await asyncio.create_subprocess_exec(
            *self._command(),
            cwd=self._directory,
            # ETCD_* variables are meant for another etcd and would conflict with the flags.
            env={name: text for name, text in os.environ.items() if not name.startswith("ETCD_")},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            limit=_MAX_LINE_BYTES,
        )
        try:
            await self._forward_logs(self._process)
            status = await self._process.wait()
        finally:
            await self._stop(self._process)
        raise self._exit_error(status)

    def _has_data(self) -> bool:
        """Return whether a WAL exists. etcd creates its directories before it has any data."""
        return any((self._directory / DATA_DIR / "member" / "wal").glob("*.wal"))

    @property
    def pid(self) -> int:
        return self._process.pid if self._process is not None else 0

    async def _forward_logs(self, process: asyncio.subprocess.Process) -> None:
        """Forward etcd's warnings and errors to the node's log."""
        assert process.stderr is not None
        self._last_message, self._corruption = "no output", ""
        while True:
            try:
                line = await process.stderr.readline()
            except ValueError:  # the line exceeded the limit and was discarded
                continue
            if not line:
                return
            text = line.decode(errors="replace").rstrip()
            message, level = _parse_log_line(text)
            self._last_message = message or self._last_message
            if level in _FATAL and _CORRUPTION.search(message):
                self._corruption = message
            if self.latency.observe(message, text):
                if warning := self.latency.take_due_warning():
                    log.warning(warning)
            elif level in {"warn", "error", *_FATAL} and not _is_noise(message):
                log.warning("etcd: %s", message)

    async def _stop(self, process: asyncio.subprocess.Process) -> None:
        if process.returncode is not None:
            return
        process.send_signal(signal.SIGTERM)
        try:
            async with time_limit(_STOP_SECONDS):
                await process.wait()
        except TimeoutError:
            log.warning("etcd did not stop in time: killing it", extra=fields(pid=process.pid))
            process.kill()
            await process.wait()

    def _exit_error(self, status: int) -> SwarmError:
        if self._corruption:
            return NeedsRepairError(format_corruption_error(self._display_path, self._corruption))
        if _TOO_MANY_LEARNERS in self._last_message:
            return NeedsRepairError(_PROMOTIONS_LOST)
        if status == 0:  # removal is the only cause of an unrequested clean exit
            return RemovedError("this manager was removed from the quorum")
        if status < 0:  # the last message is unrelated to the signal
            return SwarmError(f"etcd was killed by {signal.Signals(-status).name}")
        return SwarmError(f"etcd exited with status {status}: {self._last_message}")


def _repair_permissions(directory: Path) -> None:
    """Stored data: repair etcd's directories, which had mode 0600 before 0.3.0."""
    if not directory.is_dir():
        return
    if not directory.stat().st_mode & stat.S_IXUSR:
        directory.chmod(PRIVATE_DIR)
    for child in directory.iterdir():
        _repair_permissions(child)


def format_corruption_error(directory: Path, message: str) -> str:
    """Return the error message for corrupt etcd data, with recovery instructions."""
    return (
        f"etcd cannot use {directory / DATA_DIR} ({message}); the data was not modified. If other"
        " managers are running, rejoin with `swarmd leave --force` and `swarmd join`. Otherwise,"
        " restore a backup with `swarmd restore`"
    )


async def describe(member: Member, client: EtcdClient, quota: int) -> dict[str, str]:
    """Return the available facts for `swarmd status`."""
    facts = {"etcd memory": _format_memory(member.pid)} if member.pid else {}
    try:
        status = await client.status()
    except SwarmError:
        return {**facts, "quorum": "none: waits for the other managers"}
    is_leader = status.leader == status.header.member_id
    role = "learns" if status.isLearner else "leads" if is_leader else "follows"
    facts["quorum"] = role if status.leader else "none: waits for the other managers"
    facts["lag"] = str(status.raftIndex - status.raftAppliedIndex)
    facts["etcd disk"] = humanize.naturalsize(status.dbSize, binary=True)
    # Report an empty value too, because the parent keeps the old one until it is replaced.
    alarms = (
        *map(_format_error, status.errors),
        format_alarm(status.dbSizeInUse, quota),
        member.latency.warning,
    )
    facts["etcd alarms"] = "; ".join(filter(None, alarms))
    return facts


def _format_error(error: str) -> str:
    """Format an etcd status error. Returns "" if the other facts already cover it."""
    if "no leader" in error:
        return ""
    return "quota exceeded: writes are rejected" if "NOSPACE" in error else error


def _format_memory(pid: int) -> str:
    try:
        return humanize.naturalsize(psutil.Process(pid).memory_info().rss, binary=True)
    except psutil.Error:
        return "?"


def _parse_log_line(line: str) -> tuple[str, str]:
    """Return the message, including any error, and the level of an etcd log line."""
    try:
        record = json.loads(line)
        message, error = record.get("msg", ""), record.get("error", "")
        return (f"{message}: {error}" if error else str(message)), str(record.get("level", ""))
    except (ValueError, AttributeError):
        return line, "panic" if line.startswith(("panic", "fatal error")) else ""


def _is_noise(message: str) -> bool:
    """Return whether an etcd warning is harmless, such as one about unused auth tokens."""
    return message.startswith(
        ("simple token", "established TCP", "apply request took too long", "quota exceeds")
    )
