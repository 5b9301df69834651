"""Session after session with whichever manager answers, for ever.

A lost session is taken up again quickly: a manager that crashed is back on the same address within
a second or so, and finds its nodes waiting. Only then the delays grow, up to eight seconds.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from random import Random
from typing import Final

from grpc import aio

from swarmd import api
from swarmd.api import equality, shutdown
from swarmd.backoff import Backoff
from swarmd.clock import Clock, wait_event
from swarmd.errors import (
    NoHttp2Error,
    NotFoundError,
    PermissionDeniedError,
    SwarmError,
    UnauthenticatedError,
    UnavailableError,
)
from swarmd.logs import fields, get_logger
from swarmd.rpc.channel import check_clock
from workers.agent.session import peers_file
from workers.agent.session.log_publisher import LogPublisher
from workers.agent.session.remotes import BAD, GOOD, Remote, Remotes
from workers.agent.session.reporter import Reporter
from workers.agent.session.session import MetadataSource, Session, first_error
from workers.agent.tasks.task_set import TaskSet

log = get_logger(__name__)

_FIRST_RETRY_SECONDS: Final = 0.1
_LAST_RETRY_SECONDS: Final = 8.0
_QUICK_RETRIES: Final = 20  # three seconds' worth
_QUICK_RETRY_SECONDS: Final = 0.2
_FIRST_REFUSED_SECONDS: Final = 1.0
_LAST_REFUSED_SECONDS: Final = 60.0
_FIRST_DESCRIBE_SECONDS: Final = 0.5
_DESCRIBE_SECONDS: Final = 20.0
_EARLY_SECONDS: Final = 3 * _DESCRIBE_SECONDS  # before a manager ends the connection
_REFUSALS: Final = {
    "is a copy": "another host already runs as this node: `swarmd leave` here, then `swarmd join`",
    "removed": "this node was removed from the swarm: `swarmd leave` cleans up",
}


class DescriptionChangedError(SwarmError):
    """Not a failure: the manager is to hear of it in a new registration."""


class CertificateExpiringError(SwarmError):
    """Not a failure: the connection's certificate ends soon, and this node has another."""


class AddressChangedError(SwarmError):
    """The connection leads nowhere: this host has another address than the one it was made from."""


async def _never(_: str) -> None:
    await asyncio.Event().wait()


class Agent:
    """This node as its managers see it. `run` never ends by itself."""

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
        vitals: MetadataSource = tuple,
        wait_address_change: Callable[[str], Awaitable[None]] = _never,
        session_tasks: Sequence[Callable[[aio.Channel], Coroutine[None, None, None]]] = (),
    ) -> None:
        """`certified_until` is when the certificate ends with which `dial` would dial now.

        `vitals` are what each heartbeat says. `wait_moved` returns once a connection to the manager
        at that address is dead, as this host has another one. Those `beside` follow the same
        manager for as long as a session lasts; none may raise.
        """
        self._wait_moved = wait_address_change
        self._vitals = vitals
        self._certified_until = certificate_expiry
        self._dialled_until = math.inf
        self._dial = dial
        self._describe = describe
        self._configure = configure
        self._hear = on_message
        self._tasks = tasks
        self._beside = session_tasks
        self._reporter = reporter
        self._remotes = remotes
        self._peers = peers
        self._listed_peers: list[Remote] = []
        self._new_peers = asyncio.Event()
        self._clock = clock
        self._random = rng
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _LAST_RETRY_SECONDS, rng)
        self._quick = Backoff(_QUICK_RETRY_SECONDS, _QUICK_RETRY_SECONDS, rng)
        self._quick_retries = _QUICK_RETRIES
        self._refused = Backoff(_FIRST_REFUSED_SECONDS, _LAST_REFUSED_SECONDS, rng)
        self._complaint = ""
        self._session_id = ""
        self._node = api.Node()
        self._new_node = asyncio.Event()
        self._registered = asyncio.Event()
        self._session: Session | None = None
        self._shutdown_metadata: tuple[tuple[str, str], ...] = ()
        self.last_error = ""
        """The address and error of the last failed session; empty while connected."""
        self.manager = ""
        """The address of the manager that this node has a session with; empty without one."""
        self.channel: aio.Channel | None = None
        """The session's own, while there is one."""
        self.rejection = ""
        """Why the managers do not take this host for the node that it says it is."""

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

    async def run(self) -> None:
        """Keep a session with some manager, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._configure_engines())
            group.create_task(self._save_peers())
            while True:
                if not self._remotes.weights:
                    log.info("no manager is known yet")
                    await self._remotes.wait_any()
                remote = self._remotes.select()
                try:
                    await run_in_task(self._keep_sessions(remote))
                except CertificateExpiringError:
                    log.info(
                        "reconnecting with the renewed certificate",
                        extra=fields(manager=remote.addr),
                    )
                except AddressChangedError:
                    log.info(
                        "this host has another address: reconnecting",
                        extra=fields(manager=remote.addr),
                    )
                except SwarmError as error:
                    reason = await _explained(error, remote)
                    await self._clock.sleep(self._delay_after(reason, remote))

    async def _keep_sessions(self, remote: Remote) -> None:
        """Sessions over one connection, until an error ends it.

        A changed description of this node goes over the same connection.
        """
        self._dialled_until = self._certified_until()
        async with self._dial(remote.addr) as channel:
            while True:
                try:
                    await self._keep_session(channel, remote)
                except DescriptionChangedError:
                    log.info("this node's description changed: registering again")

    async def _keep_session(self, channel: aio.Channel, remote: Remote) -> None:
        """One session from registration to its end, which is always an error."""
        description = await self._describe()
        session = Session(channel, self._clock, lambda: (*self._vitals(), *self._shutdown_metadata))
        logs = LogPublisher(channel, self._tasks, self._clock, self._random)
        first = await session.register(description, self._session_id, self._shutdown_metadata)
        self._begin(session, remote)
        self.channel, self._session = channel, session
        self._take_message(first)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(logs.run())
                for follow in self._beside:
                    group.create_task(follow(channel))
                group.create_task(self._watch_description(description))
                group.create_task(self._watch_address(remote))
                group.create_task(
                    session.run(
                        self._take_message,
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

    def _begin(self, session: Session, remote: Remote) -> None:
        log.info("registered", extra=fields(manager=remote.addr, session=session.id))
        self._session_id = session.id
        self._remotes.observe_known(remote, GOOD)
        self._backoff.reset()
        self._refused.reset()
        self._quick_retries = _QUICK_RETRIES
        self._complaint = ""
        self.manager, self.rejection, self.last_error = remote.addr, "", ""
        self._registered.set()

    def _delay_after(self, error: SwarmError, remote: Remote) -> float:
        """Say what happened, and how long to wait."""
        self._remotes.observe_known(remote, BAD)
        if isinstance(error, PermissionDeniedError):
            self.rejection = str(error)
            if any(word in self.rejection for word in _REFUSALS):
                self._tasks.contact.is_rejected = True
        self.last_error = f"{remote.addr}: {error}"
        quick = self._quick_retries > 0 and isinstance(error, UnavailableError)
        refused = isinstance(error, NotFoundError | PermissionDeniedError | UnauthenticatedError)
        if quick:
            self._quick_retries -= 1
        # A removed node may ask for days before an operator looks after it.
        backoff = self._quick if quick else self._refused if refused else self._backoff
        delay = backoff.next()
        # These errors repeat with every try: log them once.
        again = (quick or refused) and _event(error) == self._complaint
        level = logging.DEBUG if again else logging.WARNING
        self._complaint = _event(error)
        extra = fields(manager=remote.addr, reason=error, retry_seconds=round(delay, 2))
        log.log(level, self._complaint, extra=extra)
        return delay

    async def _watch_description(self, described: api.NodeDescription) -> None:
        """Soon after the start, as engines may still come up, then now and then."""
        delay = _FIRST_DESCRIBE_SECONDS
        while True:
            await self._clock.sleep(delay)
            delay = min(2 * delay, _DESCRIBE_SECONDS)
            if described != await self._describe():
                raise DescriptionChangedError
            ends_soon = self._dialled_until - _EARLY_SECONDS < self._clock.now()
            if ends_soon and self._certified_until() > self._dialled_until:
                raise CertificateExpiringError

    async def _watch_address(self, remote: Remote) -> None:
        await self._wait_moved(remote.addr)
        raise AddressChangedError

    def _take_message(self, message: api.SessionMessage) -> None:
        """Learn of managers and of this node. Network keys are for overlay networks only."""
        if message.managers:
            self._take_managers(message)
        self._hear(message)
        if message.HasField("node") and not equality.is_same(message.node, self._node):
            self._node = message.node
            self._new_node.set()

    def _take_managers(self, message: api.SessionMessage) -> None:
        listed = {
            Remote(each.peer.node_id, each.peer.addr): each.weight
            for each in message.managers
            if each.peer.addr
        }
        for remote, weight in listed.items():
            self._remotes.observe(remote, weight)
        self._remotes.retain(listed)
        if sorted(listed) != self._listed_peers:
            self._listed_peers = sorted(listed)
            self._new_peers.set()

    async def _save_peers(self) -> None:
        while True:
            await self._new_peers.wait()
            self._new_peers.clear()
            try:
                await asyncio.to_thread(peers_file.save, self._peers, self._listed_peers)
            except OSError as error:
                log.warning(
                    "cannot save the list of managers", extra=fields(file=self._peers, reason=error)
                )

    async def _configure_engines(self) -> None:
        while True:
            await self._new_node.wait()
            self._new_node.clear()
            # Keep the network addresses that tasks need in order to resume without a manager.
            if not self._shutdown_metadata:
                await self._configure(self._node)


async def run_in_task(coroutine: Coroutine[None, None, None]) -> None:
    """Await it in a task of its own.

    A TaskGroup that fails while it is cancelled raises the failure alone. Here our cancellation
    still ends us.
    """
    task = asyncio.get_running_loop().create_task(coroutine)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)  # how it ended is nobody's business now
        raise
    task.result()


async def _explained(error: SwarmError, remote: Remote) -> SwarmError:
    """A wrong clock is what most often keeps two nodes from trusting each other."""
    if isinstance(error, UnavailableError) and is_tls_failure(error):
        try:
            await check_clock(remote.addr)
        except UnauthenticatedError as reason:
            return UnavailableError(str(reason))
        except SwarmError:
            pass
    return error


def _event(error: SwarmError) -> str:
    """What happened, for the log; the reason says the rest."""
    sentence = str(error).lower()
    if isinstance(error, NotFoundError):
        return "the manager does not know this node: was it removed? `swarmd leave` cleans up"
    if isinstance(error, PermissionDeniedError | UnauthenticatedError):
        said = (event for word, event in _REFUSALS.items() if word in sentence)
        return next(said, "the manager does not accept this node's certificate")
    if isinstance(error, NoHttp2Error):
        return "the manager's TLS does not offer HTTP/2: going on without its offer"
    if "set the clock" in sentence:
        return "this host's clock and the manager's do not agree"
    if is_tls_failure(error):
        return "the manager and this node do not trust each other's certificates"
    return "no session with the manager"


def is_tls_failure(error: SwarmError) -> bool:
    """TLS refused one side to the other; it does not say why in words for people."""
    sentence = str(error).lower()
    return any(word in sentence for word in ("certificate", "handshake", "ssl"))
