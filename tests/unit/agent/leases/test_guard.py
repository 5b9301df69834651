"""The guard stops real processes through a scripted engine, on a clock that sleeping advances."""

import fcntl
import json
import math
import signal
import socketserver
import subprocess
import threading
import time
import xmlrpc.client
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace

import pytest

from swarmd.system.processes import task_marks
from tests.support.objects import builders
from workers.agent.leases import guard, lease_file


class Engine(BaseHTTPRequestHandler):
    """Records each request, and responds as supervisord or Docker Engine."""

    def respond(self):
        host, body = self.server.host, self.rfile.read(int(self.headers["Content-Length"] or 0))
        call = f"{self.command} {self.path}"
        if self.path == "/RPC2":
            (task_ids,), call = xmlrpc.client.loads(body)
            assert [host.task_id] == json.loads(task_ids)
        status, state = host.responses.pop(0) if host.responses else host.response
        host.calls.append((host.now, call))
        details = {"Id": host.container_id, "State": {"Status": state}} if state else {}
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(details).encode())

    do_GET = do_POST = do_DELETE = respond  # noqa: N815

    def log_message(self, *arguments):
        pass


class Host:
    """A lease directory, an engine and a clock. `on_sleep` runs when the guard sleeps."""

    def __init__(self, directory):
        self.directory, self.now, self.on_sleep = directory, 0.0, lambda: None
        self.task_id = f"{builders.new_id()}-{time.monotonic_ns()}"
        self.container_id = f"container-{self.task_id}"
        self.calls, self.responses, self.response = [], [], (200, "exited")
        self.path = lease_file.path_of(directory, self.task_id)
        self.url = f"unix://{directory}/engine"
        self.threads = set()

    def sleep(self, seconds):
        for thread in set(threading.enumerate()) - self.threads - {threading.current_thread()}:
            if thread.daemon:
                thread.join()  # a stop request takes no time
        self.now += seconds
        assert self.now < 100, "the guard did not finish"
        self.on_sleep()

    def add_lease(self, deadline, container="", grace=2.5):
        terms = lease_file.Terms(self.task_id, 30, grace, self.url, container)
        lease_file.write(self.path, terms, deadline)
        return terms

    def enforce(self, deadline, limit=math.inf, **fields):
        guard.GuardedTask(self.path, self.add_lease(deadline, **fields), lambda _: limit).enforce()

    def serve(self, server):
        server.host = self
        self.threads = {threading.Thread(target=server.serve_forever, args=[0.005])}
        next(iter(self.threads)).start()
        self.threads |= set(threading.enumerate())
        return server


@pytest.fixture(params=["unix"])
def host(request, tmp_path_factory, monkeypatch):
    host = Host(tmp_path_factory.mktemp("guard"))
    monkeypatch.setattr(lease_file, "now", lambda: host.now)
    monkeypatch.setattr(guard, "time", SimpleNamespace(sleep=host.sleep))
    if request.param == "unix":
        server = socketserver.UnixStreamServer(host.url.removeprefix("unix://"), Engine)
    else:
        server = socketserver.TCPServer(("127.0.0.1", 0), Engine)
        host.url = f"http://127.0.0.1:{server.server_address[1]}"
    with host.serve(server):
        yield host
        server.shutdown()


@pytest.fixture
def start_process():
    started = []

    def start(task_id):
        started.append(subprocess.Popen(["/bin/sleep", "60"], start_new_session=True))
        task_marks.write(started[-1].pid, task_marks.Mark.of(task_id, "one"))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


@pytest.mark.parametrize("host", ["unix", "tcp"], indirect=True)
def test_host_process_is_stopped_a_grace_period_early_and_killed_at_the_deadline(host):
    host.enforce(10)
    assert [(7.5, "swarmd.stopTasks"), (10, "swarmd.killTasks")] == host.calls


def test_renewal_moves_the_deadline(host):
    host.on_sleep = lambda: host.now == 5 and lease_file.set_deadline(host.path, 20)
    host.enforce(10)
    assert [17.5, 20] == [at for at, _ in host.calls]


def test_earlier_limit_takes_precedence(host):
    host.enforce(10, limit=4)
    assert [1.5, 4] == [at for at, _ in host.calls]


def test_expired_task_is_killed_without_a_stop_request(host):
    host.enforce(0)
    assert [(0, "swarmd.killTasks")] == host.calls


def test_task_that_exits_within_the_grace_period_ends_the_wait(host):
    host.on_sleep = lambda: host.now == 8 and host.path.unlink()
    host.enforce(10)
    assert 8 == host.now


def test_kill_is_repeated_until_the_engine_confirms_it(host):
    host.responses = [(500, "")] * 2
    host.enforce(0)
    assert [0, 1, 2] == [at for at, _ in host.calls]


def test_only_the_processes_of_the_task_are_killed_if_the_engine_is_gone(host, start_process):
    process, other = start_process(host.task_id), start_process(f"{host.task_id}-other")
    host.url += "-missing"
    host.on_sleep = host.path.unlink
    host.enforce(0)
    assert (-signal.SIGKILL, None, 1) == (process.wait(10), other.poll(), host.now)


def test_container_is_identified_early_and_then_stopped_and_killed(host):
    host.responses = [(404, ""), (200, "running")]
    host.enforce(10, container="web/1")
    assert [
        (0, "GET /containers/web%2F1/json"),
        (0.25, "GET /containers/web%2F1/json"),
        (7.5, "POST /containers/web%2F1/stop?t=3"),
        (10, "POST /containers/web%2F1/kill"),
        (10, "GET /containers/web%2F1/json"),
    ] == host.calls


def test_container_is_not_inspected_if_that_could_delay_the_stop(host):
    host.enforce(3.5, container="web")
    assert (1, "POST /containers/web/stop?t=3") == host.calls[0]


@pytest.mark.parametrize(
    ("response", "retries"),
    [
        ((404, ""), 0),
        ((200, "dead"), 0),
        ((200, "running"), 1),
        ((200, ""), 1),
        ((500, "exited"), 1),
    ],
)
def test_container_is_killed_until_it_is_known_to_have_stopped(host, response, retries):
    host.responses = [(204, ""), response]
    host.enforce(0, container="web")
    assert retries == host.now
    assert not [call for _, call in host.calls if call.startswith("DELETE")]


def test_container_that_has_not_started_is_removed(host):
    host.responses = [(409, ""), (200, "created")]
    host.enforce(0, container="web")
    assert (0, "DELETE /containers/web?v=1&force=1") in host.calls


@pytest.fixture
def running_guard(host, monkeypatch):
    """A guard in a thread, for which time passes only if the test sets it."""
    host.polled = threading.Semaphore(0)

    def sleep(seconds):
        host.polled.release()
        time.sleep(0.001)

    monkeypatch.setattr(guard, "time", SimpleNamespace(sleep=sleep))
    with (host.directory / lease_file.LOCK_NAME).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        instance = guard.Guard(host.directory, lock.fileno())
        instance.thread = threading.Thread(target=instance.run, daemon=True)
        yield instance
        host.path.unlink(missing_ok=True)
        instance.thread.join(10)


def wait_for_polls(host):
    for _ in range(10):
        assert host.polled.acquire(timeout=10)


def is_locked(host):
    with (host.directory / lease_file.LOCK_NAME).open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def test_guard_enforces_each_lease_once_and_then_gives_up_the_lock(host, running_guard):
    host.add_lease(10)
    lease_file.path_of(host.directory, "damaged").write_text("{")
    running_guard.thread.start()
    wait_for_polls(host)
    assert ([], True) == (host.calls, is_locked(host))
    host.now = 10
    running_guard.thread.join(10)
    assert (False, False) == (running_guard.thread.is_alive(), is_locked(host))
    assert [(10, "swarmd.killTasks")] == host.calls


def test_terminated_guard_stops_its_tasks_within_their_grace_period(host, running_guard):
    host.add_lease(30)
    running_guard.terminate()
    host.now = 2
    running_guard.terminate()
    running_guard.thread.start()
    wait_for_polls(host)
    assert running_guard.thread.is_alive()
    host.now = 2.5
    running_guard.thread.join(10)
    assert (2.5, "swarmd.killTasks") in host.calls
