"""The agent's main loop, which maintains a session with any reachable manager.

The first reconnection attempts come quickly, because a crashed manager usually returns on the same
address within about a second. For the next minute or so, they come every second, so that the agent
is back before its tasks are replaced or their leases expire. After that, the delay grows to at most
eight seconds.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from random import Random
from typing import Final

from grpc import aio

from swarmd import api
from swarmd.api.conditions import NodeCondition
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import run_in_task, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    NoHttp2Error,
    NotFoundError,
    PermissionDeniedError,
    Status,
    SwarmError,
    UnauthenticatedError,
    UnavailableError,
)
from swarmd.rpc.channel import check_clock
from swarmd.rules import equality
from swarmd.rules.lifecycle import shutdown
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import peers_file
from swarmd.state.peers_file import Remote
from workers.agent.common.remotes import BAD, GOOD, Remotes
from workers.agent.session.address_monitor import AddressChangedError
from workers.agent.session.description import DescriptionChangedError
from workers.agent.session.log_publisher import LogPublisher
from workers.agent.session.reporter import Reporter
from workers.agent.session.session import MetadataSource, Session, first_error
from workers.agent.task_logs.retained import RetainedLogs
from workers.agent.tasks.task_set import TaskSet
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)

_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0
_QUICK_RETRY_SECONDS: Final = (0.1,) + (0.2,) * 20 + (1.0,) * 80
_TRANSIENT: Final = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.ABORTED})
_ANNOUNCE_SECONDS: Final = 2.0
_MIN_REJECTED_RETRY_SECONDS: Final = 1.0
_MAX_REJECTED_RETRY_SECONDS: Final = 60.0
_FIRST_DESCRIBE_SECONDS: Final = 0.5
_DESCRIBE_SECONDS: Final = 20.0
_EXPIRY_MARGIN_SECONDS: Final = 3 * _DESCRIBE_SECONDS  # Reconnect before the manager disconnects.
_SESSION_EXPIRED: Final = "node not registered"  # The response to a node that was marked down.
# The message to log for each of the manager's errors.
_REJECTIONS: Final = {
    NodeCondition.CLONE: (
        "another host already runs as this node: run `swarmd leave`, then `swarmd join`"
    ),
    NodeCondition.REMOVED: "this node was removed from the swarm: run `swarmd leave` to clean up",
}


class CertificateExpiringError(SwarmError):
    """The connection's certificate expires soon and a newer one exists. Not a failure."""


class Agent:
    """The client that keeps this node registered with a manager."""

    def __init__(
        self,
        *,
        dial: Callable[[str], AbstractAsyncContextManager[aio.Channel]],
        describe: Callable[[], Awaitable[api.NodeDescription]],
        configure: Callable[[api.Node], Awaitable[None]],
        on_message: Callable[[api.SessionMessage], None],
        tasks: TaskSet,
        reporter: Reporter,
        remotes: Remotes,
        peers: Path,
        clock: Clock,
        rng: Random,
        certificate_expiry: Callable[[], float] = lambda: math.inf,
        retained_logs: RetainedLogs | None = None,
        vitals: MetadataSource = tuple,
        watch_address: Callable[[str], AbstractAsyncContextManager[object]] = nullcontext,
        session_tasks: Sequence[Callable[[aio.Channel], Coroutine[None, None, None]]] = (),
    ) -> None:
        """Initialize the agent.

        `certificate_expiry` returns the expiry time of the certificate that `dial` currently uses.
        `vitals` returns the metadata for each heartbeat. `watch_address` wraps each connection,
        and raises AddressChangedError if the host loses its source address. `session_tasks` run on
        the channel for the duration of each session and must not raise.
        """
        self._watch_address = watch_address
        self._vitals = vitals
        self._retained_logs = retained_logs
        self._certificate_expiry = certificate_expiry
        self._connection_expiry = math.inf
        self._dial = dial
        self._describe = describe
        self._configure = configure
        self._on_message = on_message
        self._tasks = tasks
        self._session_tasks = session_tasks
        self._reporter = reporter
        self._remotes = remotes
        self._peers = peers
        self._listed_peers: list[Remote] = []
        self._peers_loop = ReconcileLoop(
            "save the list of managers", self._save_peers, clock, kind=ProblemKind.AGENT
        )
        self._clock = clock
        self._rng = rng
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._quick_delays = iter(_QUICK_RETRY_SECONDS)
        self._rejected_backoff = Backoff(
            _MIN_REJECTED_RETRY_SECONDS, _MAX_REJECTED_RETRY_SECONDS, rng
        )
        self._last_logged = ""
        self._session_id = ""
        self._node = api.Node()
        self._new_node = asyncio.Event()
        self._registered = asyncio.Event()
        self._session: Session | None = None
        self._shutdown_metadata: tuple[tuple[str, str], ...] = ()
        self.announces_restart = True
        """Whether to notify the manager when `run` is cancelled."""
        self.last_error = ""
        """The address and error of the last failed session; empty while connected."""
        self.manager = ""
        """The address of the connected manager, or an empty string."""
        self.channel: aio.Channel | None = None
        """The channel of the current session, if any."""
        self.rejection = ""
        """The reason why the managers reject this node's identity, or an empty string."""

    async def wait_registered(self, seconds: float | None = None) -> None:
        """Wait until a manager accepts this node's first registration, or `seconds` pass."""
        await wait_event(self._registered, self._clock, seconds)

    async def announce_shutdown(self, phase: shutdown.Phase) -> bool:
        """Send the phase now and with all later heartbeats; return whether a manager got it."""
        self._shutdown_metadata = (shutdown.to_metadata(phase),)
        if self._session is None:
            return False
        # gRPC cancels the call if the session closes its channel, which must not cancel the caller.
        (result,) = await asyncio.gather(self._session.send_heartbeat(), return_exceptions=True)
        if isinstance(result, BaseException):
            log.warning("failed to notify the manager of the shutdown", extra=fields(reason=result))
            return False
        return True

    async def _announce_restart(self) -> None:
        """Ask the manager to keep this node's tasks until the next agent has started."""
        if self._session is None or self._shutdown_metadata or not self.announces_restart:
            return
        heartbeat = self._session.send_heartbeat(shutdown.RESTART, seconds=_ANNOUNCE_SECONDS)
        (result,) = await asyncio.gather(heartbeat, return_exceptions=True)
        if isinstance(result, BaseException):
            log.warning("the manager did not confirm the restart", extra=fields(reason=result))

    async def run(self) -> None:
        """Maintain a session with a manager until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._configure_engines())
            group.create_task(self._peers_loop.run())
            while True:
                if not self._remotes.weights:
                    log.info("no manager is known yet")
                    await self._remotes.wait_any()
                remote = self._remotes.select()
                try:
                    await run_in_task(self._run_connection(remote), self._announce_restart)
                except CertificateExpiringError:
                    log.info(
                        "reconnecting with the renewed certificate",
                        extra=fields(manager=remote.addr),
                    )
                except AddressChangedError:
                    log.info(
                        "host address changed; reconnecting",
                        extra=fields(manager=remote.addr),
                    )
                except SwarmError as error:
                    reason = await _diagnose_clock_skew(error, remote)
                    await self._clock.sleep(self._handle_failure(reason, remote))

    async def _run_connection(self, remote: Remote) -> None:
        """Run sessions on one connection until an error occurs.

        If the node description changes, the new session reuses the connection.
        """
        self._connection_expiry = self._certificate_expiry()
        async with self._watch_address(remote.addr), self._dial(remote.addr) as channel:
            while True:
                try:
                    await run_in_task(self._run_session(channel, remote))
                except DescriptionChangedError:
                    log.info("this node's description changed: registering again")

    async def _run_session(self, channel: aio.Channel, remote: Remote) -> None:
        """Register and run one session. Always raise the error that ended it."""
        description = await self._describe()
        session = Session(channel, self._clock, lambda: (*self._vitals(), *self._shutdown_metadata))
        logs = LogPublisher(channel, self._tasks, self._clock, self._rng, self._retained_logs)
        first_message = await session.register(
            description, self._session_id, self._shutdown_metadata
        )
        self._on_registered(session, remote)
        self.channel, self._session = channel, session
        self._handle_message(first_message)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(logs.run())
                group.create_task(self._tasks.leases.renew(channel, session.id))
                for session_task in self._session_tasks:
                    group.create_task(session_task(channel))
                group.create_task(self._watch_description(description))
                group.create_task(
                    session.run(
                        self._handle_message,
                        self._tasks.apply,
                        self._reporter,
                        self._tasks.volumes.reports,
                    )
                )
        except BaseExceptionGroup as failures:
            raise first_error(failures) from None
        finally:
            session.close()
            self.manager, self.channel, self._session = "", None, None
            self._tasks.contact.disconnected()

    def _on_registered(self, session: Session, remote: Remote) -> None:
        log.info("registered", extra=fields(manager=remote.addr, session=session.id))
        self._session_id = session.id
        self._remotes.observe_known(remote, GOOD)
        self._backoff.reset()
        self._rejected_backoff.reset()
        self._quick_delays = iter(_QUICK_RETRY_SECONDS)
        self._last_logged = ""
        self.manager, self.rejection, self.last_error = remote.addr, "", ""
        self._registered.set()

    def _handle_failure(self, error: SwarmError, remote: Remote) -> float:
        """Record and log a session failure, and return the seconds to wait before retrying."""
        self._remotes.observe_known(remote, BAD)
        if isinstance(error, PermissionDeniedError):
            self.rejection = str(error)
            if any(condition.is_text(self.rejection) for condition in _REJECTIONS):
                self._tasks.contact.reject(
                    is_removal=not NodeCondition.CLONE.is_text(self.rejection)
                )
        self.last_error = f"{remote.addr}: {error}"
        quick = next(self._quick_delays, 0.0) if error.status in _TRANSIENT else 0.0
        rejected = _is_rejection(error)
        # A removed node may keep retrying for days before an operator notices.
        backoff = self._rejected_backoff if rejected else self._backoff
        delay = Backoff(quick, quick, self._rng).next() if quick else backoff.next()
        # These errors recur on every attempt, so warn only once.
        is_repeat = (quick or rejected) and _summarize(error) == self._last_logged
        level = logging.DEBUG if is_repeat else logging.WARNING
        self._last_logged = _summarize(error)
        extra = fields(manager=remote.addr, reason=error, retry_seconds=round(delay, 2))
        log.log(level, self._last_logged, extra=extra)
        return delay

    async def _watch_description(self, registered: api.NodeDescription) -> None:
        """Raise if the node description changes or the connection needs a newer certificate.

        The first checks are more frequent, because engines may still be starting.
        """
        delay = _FIRST_DESCRIBE_SECONDS
        while True:
            await self._clock.sleep(delay)
            delay = min(2 * delay, _DESCRIBE_SECONDS)
            if registered != await self._describe():
                raise DescriptionChangedError
            expires_soon = self._connection_expiry - _EXPIRY_MARGIN_SECONDS < self._clock.now()
            if expires_soon and self._certificate_expiry() > self._connection_expiry:
                raise CertificateExpiringError

    def _handle_message(self, message: api.SessionMessage) -> None:
        """Update the manager list and the node object. The message's network keys are unused."""
        if message.managers:
            self._update_managers(message)
        self._on_message(message)
        if message.HasField("node") and not equality.is_same(message.node, self._node):
            self._node = message.node
            self._new_node.set()

    def _update_managers(self, message: api.SessionMessage) -> None:
        listed = {
            Remote(manager.peer.node_id, manager.peer.addr): manager.weight
            for manager in message.managers
            if manager.peer.addr
        }
        for remote, weight in listed.items():
            self._remotes.observe(remote, weight)
        self._remotes.retain(listed)
        if sorted(listed) != self._listed_peers:
            self._listed_peers = sorted(listed)
            self._peers_loop.wake()

    async def _save_peers(self, _is_resync: bool) -> None:
        if self._listed_peers:
            await asyncio.to_thread(peers_file.save, self._peers, self._listed_peers)

    async def _configure_engines(self) -> None:
        while True:
            await self._new_node.wait()
            self._new_node.clear()
            # Keep the network addresses that tasks need in order to resume without a manager.
            if not self._shutdown_metadata:
                await self._configure(self._node)


async def _diagnose_clock_skew(error: SwarmError, remote: Remote) -> SwarmError:
    """Return a more specific error if clock skew, the usual cause, explains a TLS failure."""
    if isinstance(error, UnavailableError) and is_tls_failure(error):
        try:
            await check_clock(remote.addr)
        except UnauthenticatedError as reason:
            return UnavailableError(str(reason))
        except SwarmError:
            pass
    return error


def _is_rejection(error: SwarmError) -> bool:
    """Return whether the manager refuses this node, so that retrying soon is pointless."""
    if isinstance(error, NotFoundError):
        return _SESSION_EXPIRED not in str(error)
    return isinstance(error, PermissionDeniedError | UnauthenticatedError)


def _summarize(error: SwarmError) -> str:
    """Return the log message for a session failure."""
    message = str(error).lower()
    if isinstance(error, NotFoundError) and _is_rejection(error):
        return "the manager does not know this node; if it was removed, run `swarmd leave`"
    if isinstance(error, PermissionDeniedError | UnauthenticatedError):
        summaries = (text for condition, text in _REJECTIONS.items() if condition.is_text(message))
        return next(summaries, "the manager does not accept this node's certificate")
    if isinstance(error, NoHttp2Error):
        return "the manager does not advertise HTTP/2 over TLS; retrying without ALPN"
    if "set the clock" in message:
        return "this host's clock differs from the manager's"
    if is_tls_failure(error):
        return "the manager and this node do not trust each other's certificates"
    return "no session with the manager"


def is_tls_failure(error: SwarmError) -> bool:
    """Return whether the error is a failed TLS handshake, which gRPC reports only as text."""
    message = str(error).lower()
    return any(keyword in message for keyword in ("certificate", "handshake", "ssl"))
