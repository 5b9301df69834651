"""Relay local connections to the first available manager, with one SSH session for each."""

import contextlib
import os
import selectors
import socket
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from hashlib import sha256
from pathlib import Path
from random import SystemRandom
from typing import Final, Self

from swarmd.common.backoff import Backoff
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.remote.dial_stdio import copy, send_all
from swarmd.ctl.remote.hosts import Host
from swarmd.ctl.remote.ssh import PACER, LoginDroppedError, Session, runtime_directory
from swarmd.errors import UnavailableError

_LOGIN_SECONDS: Final = 120.0  # sshd's default LoginGraceTime, which includes prompts
_AVOID_SECONDS: Final = 300.0
_LOGIN_RETRIES: Final = 7  # about 7 seconds


class Relay:
    """A listener for one API. It uses threads, so that blocking clients can use it too.

    Entering the context starts the first session in the background. With `batch_seconds`, ssh never
    prompts, and each manager has that long to respond.
    """

    def __init__(self, hosts: Sequence[Host], api: str, batch_seconds: float = 0) -> None:
        self.ready: Future[tuple[Host, str]] = Future()
        """The first session's manager and the API's address there, or UnavailableError."""
        self.problem = ""
        """Why the latest session failed or ended, unless the manager closed it."""
        self.path = str(runtime_directory() / f"{os.urandom(8).hex()}.sock")
        self._hosts = hosts
        self._api = api
        self._batch_seconds = batch_seconds
        self._sessions: set[Session] = set()
        self._errors: dict[Host, str] = {}
        self._lock = threading.Lock()
        self._is_closed = False
        self._stop, self._stopped = socket.socketpair()
        self._listener = socket.socket(socket.AF_UNIX)
        self._admits: Callable[[socket.socket], bool] = lambda _: True

    def listen_on(self, listener: socket.socket, admits: Callable[[socket.socket], bool]) -> Self:
        """Use this listener instead of the private socket at `path`."""
        self._listener.close()
        self._listener, self._admits = listener, admits
        return self

    def __enter__(self) -> Self:
        if self._listener.family == socket.AF_UNIX:
            self._listener.bind(self.path)
            self._listener.listen()
        self.ready.set_running_or_notify_cancel()  # a waiter that is cancelled must not cancel it
        threading.Thread(target=self._run, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        Path(self.path).unlink(missing_ok=True)
        self._stop.close()
        with self._lock:
            self._is_closed = True
            sessions = list(self._sessions)
        for session in sessions:
            session.terminate()

    def _run(self) -> None:
        with self._listener, self._stopped, selectors.DefaultSelector() as selector:
            try:
                first, address = self._connect()
            except Exception as error:  # noqa: BLE001 - raised in the thread that waits
                self.ready.set_exception(error)
                return
            self.ready.set_result((first.host, address))
            unused = [first]
            for source in (self._listener, self._stopped):
                selector.register(source, selectors.EVENT_READ)
            while all(key.fileobj is self._listener for key, _ in selector.select()):
                client, _ = self._listener.accept()
                if not self._admits(client):
                    client.close()
                    continue
                try:
                    session = unused.pop() if unused else self._connect()[0]
                except UnavailableError as error:
                    self.problem = str(error)
                    client.close()
                    continue
                self.problem = ""
                threading.Thread(target=self._relay, args=(client, session), daemon=True).start()
            for session in unused:
                self._close(session)

    def _connect(self) -> tuple[Session, str]:
        """Open a session on the first manager that accepts it, or raise UnavailableError."""
        errors: list[str] = []
        for host in sorted(self._hosts, key=_last_failure):
            # The client repeats its request, and the first one of a command is never delayed.
            if self.ready.done() and PACER.claim(host, can_wait=False):
                errors.append(f"{host.label}: {self._errors.get(host, 'waiting to reconnect')}")
                continue
            try:
                session, address = self._log_in(host)
            except UnavailableError as error:
                self._record_failure(host)
                self._errors[host] = str(error)
                errors.append(f"{host.label}: {error}")
                continue
            for text in () if self._batch_seconds else errors:
                warn(printable_text(f"skipped {text}"))
            return session, address
        heading = ["no manager is available"] if len(errors) != 1 else []
        raise UnavailableError("\n  ".join((*heading, *errors)))

    def _log_in(self, host: Host) -> tuple[Session, str]:
        """Open a session, and retry if sshd drops it because many commands start at once."""
        backoff = Backoff(0.2, 2.0, SystemRandom())
        while not (self._batch_seconds or self.ready.done()) and backoff.failures < _LOGIN_RETRIES:
            with contextlib.suppress(LoginDroppedError):
                return self._open(host)
            time.sleep(backoff.next())
        return self._open(host)

    def _open(self, host: Host) -> tuple[Session, str]:
        with self._lock:
            if self._is_closed:
                raise UnavailableError("the command has ended")
            session = Session(host, self._api, batch=bool(self._batch_seconds))
            self._sessions.add(session)
        try:
            address = session.wait_ready(self._batch_seconds or _LOGIN_SECONDS)
        except UnavailableError:
            PACER.record(host, is_shared=not session.has_failed_to_connect())
            self._close(session)
            raise
        PACER.record(host, is_shared=True)
        return session, address

    def _relay(self, client: socket.socket, session: Session) -> None:
        with client:
            sender = threading.Thread(
                target=send_all, args=(client.fileno(), session.socket), daemon=True
            )
            sender.start()
            copy(session.socket.fileno(), client.fileno())
            if session.was_dropped():
                self.problem = f"the SSH connection to {session.host.label} was lost"
                self._record_failure(session.host)
            for connection in (client, session.socket):
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
            sender.join()
        self._close(session)

    def _close(self, session: Session) -> None:
        session.close()
        with self._lock:
            self._sessions.discard(session)

    def _record_failure(self, host: Host) -> None:
        if len(self._hosts) > 1 and not self._is_closed:
            with contextlib.suppress(OSError):
                _failure_file(host).touch()


def _failure_file(host: Host) -> Path:
    return runtime_directory() / f"{sha256(str(host).encode()).hexdigest()[:20]}.failed"


def _last_failure(host: Host) -> float:
    """Return the time of a recent failure, or 0. This spares later commands the same timeout."""
    try:
        failed_at = _failure_file(host).stat().st_mtime
    except OSError:
        return 0
    return failed_at if time.time() - failed_at < _AVOID_SECONDS else 0
