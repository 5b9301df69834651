"""Decisions that depend on the sockets of a task's processes."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator

import pytest

from swarmd import api
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress.drain import can_have_clients
from workers.agent.networks.ingress.listeners import list_task_listeners
from workers.agent.networks.ingress.loopback import check_port


@contextlib.contextmanager
def running_task(address: str | None) -> Iterator[tuple[api.Task, int]]:
    """Yield a task and its port. Without an address, the listener belongs to another process."""
    with socket.socket(socket.AF_INET6 if ":" in (address or "") else socket.AF_INET) as server:
        server.bind((address or "", 0))
        server.listen()
        inherited = [server.fileno()] if address else []
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=inherited) as process:
            task = api.Task(id="task-with-sockets", networks=[api.NetworkAttachment()])
            task.spec.container.image, task.status.container.pid = "host", process.pid
            yield task, server.getsockname()[1]


@pytest.mark.parametrize(
    ("address", "expected"),
    [(None, False), ("127.0.0.1", False), ("::1", False), ("0.0.0.0", True), ("::", True)],
)
async def test_only_a_listening_task_can_have_clients(address, expected):
    with running_task(address) as (task, _):
        assert expected == await can_have_clients(task, NetworkHost())


async def test_explicit_stop_delay_applies_without_a_listener():
    with running_task(None) as (task, _):
        task.service_annotations.labels["swarmd.stop-delay"] = "5s"
        assert await can_have_clients(task, NetworkHost())


async def test_container_that_is_not_visible_can_have_clients():
    with running_task(None) as (task, _):
        task.spec.container.image, task.status.container.container_id = "nginx", "elsewhere"
        assert await can_have_clients(task, NetworkHost())


@pytest.mark.parametrize(
    ("address", "mode", "binding", "expected"),
    [
        (None, "INGRESS", "", None),
        ("0.0.0.0", "INGRESS", "", ""),
        ("127.0.0.1", "INGRESS", "127.0.0.1", ("127.0.0.1", "0.0.0.0")),
        ("::ffff:127.0.0.2", "INGRESS", "", ("127.0.0.2", "0.0.0.0")),
        ("::1", "INGRESS", "", ("::1", "0.0.0.0")),
        ("127.0.0.1", "HOST", "", ("127.0.0.1", "0.0.0.0")),
        ("127.0.0.1", "HOST", "127.0.0.1", ""),
        ("::1", "HOST", "127.0.0.1", ("::1", "127.0.0.1")),
    ],
)
def test_loopback_listener_is_reported_unless_clients_reach_it(address, mode, binding, expected):
    if expected:
        expected = (
            f"listens only on {expected[0]}, which published port 81/tcp cannot reach:"
            f" make the program listen on {expected[1]}"
        )
    with running_task(address) as (task, number):
        task.status.port_status.ports.add(target_port=80, published_port=number)
        port = api.PortConfig(target_port=80, published_port=81, publish_mode=mode)
        assert expected == check_port(task, port, binding, list_task_listeners(task))
