"""The manual's heartbeat job, on a real node."""

import contextlib
import os
import shlex
import shutil
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.host.ports import free_port
from tests.support.manual.doc_page import DocPage
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.skipif(shutil.which("curl") is None, reason="not installed: curl"),
]


class Monitor:
    """A heartbeat receiver. Without a status, it never responds."""

    def __init__(self) -> None:
        self.port = free_port()
        self.requests = 0

    @contextlib.contextmanager
    def responding(self, status: int | None) -> Iterator[None]:
        monitor, closing = self, threading.Event()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                monitor.requests += self.path == "/TOKEN"
                if status is None:
                    closing.wait()
                else:
                    self.send_response(status)
                    self.end_headers()

        with ThreadingHTTPServer(("127.0.0.1", self.port), Handler) as server:
            threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
            try:
                yield
            finally:
                closing.set()
                server.shutdown()


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.fixture
def monitor() -> Monitor:
    return Monitor()


@pytest.fixture
def node(monitor: Monitor) -> Iterator[RealNode]:
    """Run a node with the job, as for a personal node. The tests start each run themselves."""
    (block,) = DocPage("server/monitoring.md").blocks("Notice a dead server")
    block = block.replace("https://monitor.example.com", f"http://127.0.0.1:{monitor.port}")
    _sudo, _swarmctl, *args = shlex.split(block.replace("\\\n", ""))
    with RealNode("--engine-addr=supervisor://") as node:
        node.run()
        args[args.index("host") : args.index("host")] = [
            *("--env", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"),
            *("--env", f"SWARMD_STATE_DIR={node.state_dir}", "--schedule-paused"),
        ]
        ctl(node, *args)
        yield node


def count_requests(node: RealNode, monitor: Monitor) -> int:
    """Run the job once, which must succeed, and return the number of its requests."""
    before = monitor.requests
    ctl(node, "service", "run", "heartbeat")
    return monitor.requests - before


def wait_check(node: RealNode, status: int) -> None:
    wait(lambda: node.swarmd("status", "--check").returncode == status, f"exit status {status}")


def test_heartbeat_stops_while_a_program_has_a_problem(node: RealNode, monitor: Monitor):
    ctl(node, "service", "create", "--name=web", "--restart-condition=none", "host", "sleep", "999")
    with monitor.responding(200):
        assert count_requests(node, monitor) == 1

        (pid,) = node.running().values()
        os.kill(pid, signal.SIGKILL)
        wait_check(node, 4)
        assert count_requests(node, monitor) == 0
        wait(lambda: "web" in ctl(node, "logs", "heartbeat"), "the reason in the log")

        ctl(node, "service", "restart", "web")
        wait_check(node, 0)
        assert count_requests(node, monitor) == 1


def test_heartbeat_resumes_after_a_failed_request(node: RealNode, monitor: Monitor):
    assert count_requests(node, monitor) == 0  # The connection is refused.
    for status in (200, 500, 200, None, 200):
        with monitor.responding(status):
            assert count_requests(node, monitor) == 1
        assert node.swarmd("status", "--check").returncode == 0


def test_heartbeat_resumes_after_a_killed_run(node: RealNode, monitor: Monitor):
    with monitor.responding(None), ThreadPoolExecutor() as pool:
        run = pool.submit(node.ctl_process, "service", "run", "heartbeat")
        wait(lambda: monitor.requests and node.tasks()[0].status.container.pid, "the request")
        os.kill(node.tasks()[0].status.container.pid, signal.SIGKILL)
        assert run.result().returncode == 1
    wait_check(node, 4)

    # The failure is hidden only from the job itself.
    with ThreadPoolExecutor() as pool, monitor.responding(None):
        run = pool.submit(node.ctl_process, "service", "run", "heartbeat")
        wait(lambda: monitor.requests == 2, "the request of the next run")
        result = node.swarmd("status", "--check")
    assert (result.returncode, run.result().returncode, monitor.requests) == (4, 0, 2)
    assert "its last finished run failed, and run 2 is active" in result.stdout
    wait_check(node, 0)
