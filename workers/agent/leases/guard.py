"""A daemon that stops tasks whose leases run out: python -m ... DIRECTORY LOCK_DESCRIPTOR.

It depends neither on the agent nor on the engines. An engine is asked to stop the task gracefully,
but at the deadline the guard also kills the processes directly. Each lease has its own thread, so a
hung engine delays no other task. The guard exits when no lease is left.
"""

import contextlib
import fcntl
import json
import math
import os
import signal
import sys
import threading
import time
import xmlrpc.client
from collections.abc import Callable
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlsplit

from swarmd.rpc.unix_http import UnixConnection
from swarmd.system.processes.task_marks import Mark, read_with_variables
from swarmd.system.processes.task_processes import TaskProcesses
from workers.agent.leases import lease_file
from workers.agent.leases.lease_file import Terms

_POLL_SECONDS: Final = 0.25  # a sleep does not include suspend, so it must be short
_ENGINE_SECONDS: Final = 1.0
_RETRY_SECONDS: Final = 1.0
_OOM_SCORE: Final = Path("/proc/self/oom_score_adj")


class GuardedTask:
    """A task that is stopped at its deadline, or earlier if `limit` returns an earlier time."""

    def __init__(self, path: Path, terms: Terms, limit: Callable[[Terms], float]) -> None:
        self._path = path
        self._terms = terms
        self._limit = limit
        self._container_url = f"/containers/{quote(terms.container, safe='')}"
        self._cgroup_name = "" if terms.container else terms.task_id

    def enforce(self) -> None:
        """Wait until the lease ends or is released, and return when the task cannot run."""
        terms = self._terms
        while True:
            deadline = min(lease_file.get_deadline(self._path, terms), self._limit(terms))
            remaining = deadline - terms.grace_seconds - lease_file.now()
            if not self._cgroup_name and remaining > _ENGINE_SECONDS:
                self._inspect_container()  # now, because the engine may be hung at the deadline
            elif remaining <= 0:
                break
            time.sleep(min(remaining, _POLL_SECONDS))
        if lease_file.now() < deadline:
            threading.Thread(target=self._request_stop, daemon=True).start()
        while (remaining := deadline - lease_file.now()) > 0 and self._path.exists():
            time.sleep(min(remaining, _POLL_SECONDS))
        while not self._kill() and self._path.exists():
            time.sleep(_RETRY_SECONDS)

    def _request_stop(self) -> None:
        if self._terms.container:
            seconds = math.ceil(self._terms.grace_seconds)
            self._request("POST", f"{self._container_url}/stop?t={seconds}", timeout=seconds + 1)
        else:
            self._call_supervisord("swarmd.stopTasks")

    def _kill(self) -> bool:
        """Kill the task and prevent a late start. Return whether the engine has confirmed that."""
        if self._cgroup_name:
            _kill_cgroup(self._cgroup_name.encode())
        if not self._terms.container:
            is_confirmed = self._call_supervisord("swarmd.killTasks")
            processes = TaskProcesses(Mark.of(self._terms.task_id), read_mark=read_with_variables)
            with contextlib.suppress(OSError):
                processes.kill(processes.find())
            return is_confirmed
        self._request("POST", f"{self._container_url}/kill")
        state = self._inspect_container()
        if state == "created":  # a hung agent may be about to start it
            self._request("DELETE", f"{self._container_url}?v=1&force=1")
        return state in ("missing", "exited", "dead")

    def _inspect_container(self) -> str:
        """Record the container's ID and return its state, or "" if the engine does not respond."""
        status, body = self._request("GET", f"{self._container_url}/json")
        if status != HTTPStatus.OK:
            return "missing" if status == HTTPStatus.NOT_FOUND else ""
        try:
            details: dict[str, Any] = json.loads(body)
            self._cgroup_name = details["Id"]
            return str(details["State"]["Status"])
        except (ValueError, LookupError):
            return ""

    def _call_supervisord(self, method: str) -> bool:
        body = xmlrpc.client.dumps((json.dumps([self._terms.task_id]),), method)
        return self._request("POST", "/RPC2", body)[0] == HTTPStatus.OK

    def _request(
        self, method: str, path: str, body: str = "", timeout: float = _ENGINE_SECONDS
    ) -> tuple[int, bytes]:
        """Send a request to the engine. The status is 0 if there is no response."""
        url = self._terms.engine_url
        try:
            if url.startswith("http://"):
                connection = HTTPConnection(urlsplit(url).netloc, timeout=timeout)
            else:
                connection = UnixConnection(url.removeprefix("unix://"), timeout)
            with contextlib.closing(connection):
                connection.request(method, path, body.encode())
                response = connection.getresponse()
                return response.status, response.read()
        except (OSError, HTTPException):
            return 0, b""


def _kill_cgroup(name: bytes) -> None:
    """Kill every process whose cgroup has the name in its path."""
    for process in Path("/proc").iterdir():
        if process.name.isdecimal() and int(process.name) != os.getpid():
            with contextlib.suppress(OSError):
                if name in (process / "cgroup").read_bytes():
                    os.kill(int(process.name), signal.SIGKILL)


class Guard:
    """The threads that enforce the leases in a directory."""

    def __init__(self, directory: Path, lock: int) -> None:
        self._directory = directory
        self._lock = lock
        self._threads: dict[Path, threading.Thread] = {}
        self._terminated_at = math.inf

    def terminate(self, *_: object) -> None:
        """Stop all tasks now, because they must not outlive the guard."""
        self._terminated_at = min(self._terminated_at, lease_file.now())

    def run(self) -> None:
        """Return when no lease is left, or another guard has taken over."""
        while True:
            while self._scan():
                time.sleep(_POLL_SECONDS)
            # The agent may have added a lease and found the lock still taken.
            fcntl.flock(self._lock, fcntl.LOCK_UN)
            if not self._scan():
                return
            with contextlib.suppress(BlockingIOError):  # two guards do no harm
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def _scan(self) -> bool:
        """Start a thread for each new lease, and return whether any thread is active."""
        paths = set(self._directory.glob(f"*{lease_file.SUFFIX}"))
        self._threads = {
            path: thread
            for path, thread in self._threads.items()
            if thread.is_alive() or path in paths
        }
        for path in paths - self._threads.keys():
            if terms := lease_file.read(path):
                task = GuardedTask(path, terms, self._limit)
                self._threads[path] = threading.Thread(target=task.enforce)
                self._threads[path].start()
        return any(thread.is_alive() for thread in self._threads.values())

    def _limit(self, terms: Terms) -> float:
        return self._terminated_at + terms.grace_seconds


def main() -> None:
    """Detach from the agent, which continues as soon as the first process has exited."""
    guard = Guard(Path(sys.argv[1]), int(sys.argv[2]))
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signum, guard.terminate)
    with contextlib.suppress(OSError):
        _OOM_SCORE.write_text("-1000")
    if os.fork() == 0:
        guard.run()


if __name__ == "__main__":
    main()
