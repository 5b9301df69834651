"""The built-in health checks, against servers in this process."""

import asyncio
import contextlib
import os
import socket
import struct
import subprocess

import pytest

from swarmd.rules.lifecycle.health_checks import Request
from swarmd.system.processes import task_marks
from workers.agent.executors.health import Processes, Result
from workers.agent.tasks.probes import Prober

THIS = Processes(os.getpid())
OK = b"HTTP/1.1 200 OK\r\n\r\n"


@contextlib.asynccontextmanager
async def serving(response, listener=None):
    """Yield the port of a server, and its requests. Without a response, it hangs."""
    requests, listener = [], listener or socket.create_server(("127.0.0.1", 0))

    async def handle(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            requests.append(await reader.read(4096))
            writer.write(await reader.read() if response is None else response)

    async with await asyncio.start_server(handle, sock=listener):
        yield listener.getsockname()[1], requests


@contextlib.contextmanager
def other_process(*sockets):
    descriptors = [item.fileno() for item in sockets]
    with subprocess.Popen(
        ["cat"],
        stdin=subprocess.PIPE,
        pass_fds=descriptors,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as process:
        process.stdin.write(b".")
        process.stdout.read(1)
        yield Processes(process.pid)


@pytest.mark.parametrize(
    ("response", "passed", "output"),
    [
        (b"HTTP/1.0 204\n\n", True, "204"),
        (b"HTTP/1.1 302 Found\r\nLocation: /other\r\n\r\n", True, "302"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", False, "400"),
        (b"HTTP/1.1 103 Hints\r\nLink: x\r\n\r\nHTTP/1.1 503 No\r\n\r\n" + OK, False, "503"),
        pytest.param(b"HTTP/1.1 100 Continue\r\n\r\n" * 3000, False, "not HTTP/1", id="endless"),
        (b"-ERR unknown command\r\n\r\n", False, "not HTTP/1"),
        (b"", False, "without an HTTP response"),
    ],
)
async def test_only_the_final_status_counts(response, passed, output):
    async with serving(response) as (port, requests):
        result = await Prober().check(THIS, Request(port, "/up?a=b", "shop.test"), 30)
    assert (passed, True, 1) == (result.passed, output in result.output, len(requests))
    assert requests[0].startswith(b"GET /up?a=b HTTP/1.1\r\nHost: shop.test\r\n")


async def test_listeners_of_exited_tasks_are_forgotten():
    prober = Prober()
    for _ in range(5):
        with socket.create_server(("127.0.0.1", 0)) as listener, other_process(listener) as task:
            assert (await prober.check(task, Request(listener.getsockname()[1]), 30)).passed
    assert [task] == list(prober._connector._owned)


async def test_hung_server_times_out():
    async with serving(None) as (port, _):
        result = await Prober().check(THIS, Request(port, "/"), 0.1)
    assert Result(passed=False, output="timed out after 0.1s") == result


@pytest.mark.parametrize("defers", [0, 30])
@pytest.mark.parametrize("host", ["127.0.0.2", "::1", "::ffff:127.0.0.1"])
async def test_listen_address_is_found(host, defers):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, 0), family=family, dualstack_ipv6="ffff" in host)
    except (OSError, ValueError):
        pytest.skip("requires IPv6")
    listener.setsockopt(socket.SOL_TCP, socket.TCP_DEFER_ACCEPT, defers)
    async with serving(OK, listener) as (port, _):
        result = await Prober().check(Processes(os.getpid(), port=port), Request(0, "/"), 30)
    assert result.passed, result.output


async def test_program_that_takes_over_the_port_gets_no_connection():
    prober, first = Prober(), socket.create_server(("127.0.0.1", 0))
    address = first.getsockname()
    with first, other_process(first) as task:
        assert (await prober.check(task, Request(address[1]), 30)).passed
        first.shutdown(socket.SHUT_RDWR)
        async with serving(OK, socket.create_server(address)) as (port, requests):
            result = await prober.check(task, Request(port, "/"), 30)
    assert (f"port {port} belongs to another program", []) == (result.output, requests)


async def test_shared_port_is_checked_through_the_own_listener():
    prober, own = Prober(), socket.create_server(("127.0.0.1", 0), reuse_port=True)
    other = socket.create_server(own.getsockname(), reuse_port=True)
    async with serving(OK, own) as (port, _), serving(b"", other) as (_, requests):
        with other_process(own) as task:
            results = [await prober.check(task, Request(port, "/"), 30) for _ in range(20)]
    assert ({True}, []) == ({result.passed for result in results}, requests)


@pytest.mark.parametrize("resets", [False, True])
async def test_tcp_check_passes_if_the_server_closes_at_once(resets):
    def close_next():
        with listener.accept()[0] as peer:
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.get_running_loop().add_reader(listener, close_next)
        result = await Prober().check(THIS, Request(listener.getsockname()[1]), 30)
        asyncio.get_running_loop().remove_reader(listener)
    assert result.passed, result.output


async def test_daemon_without_a_cgroup_is_found_by_its_mark():
    listener = socket.create_server(("127.0.0.1", 0))
    with listener, other_process() as main, other_process(listener) as daemon:
        task_marks.write(daemon.pid, task_marks.Mark.of("web", "one"))
        for task_id in ("web", "db"):
            task = Processes(main.pid, task_id=task_id)
            result = await Prober().check(task, Request(listener.getsockname()[1]), 30)
            assert (task_id == "web") == result.passed
