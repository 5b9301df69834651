"""The optional metrics and debug HTTP endpoints."""

import os
import signal
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode

pytestmark = pytest.mark.timeout(120)


@pytest.fixture(scope="module")
def addresses() -> list[str]:
    return [f"127.0.0.1:{free_port()}", f"[::1]:{free_port()}"]


@pytest.fixture(scope="module", autouse=True)
def node(addresses: list[str]) -> Iterator[RealNode]:
    metrics, debug = addresses
    with RealNode("--listen-metrics", metrics, "--listen-debug", debug) as real_node:
        real_node.run()
        real_node.wait_ready()
        yield real_node


def fetch(address: str, path: str) -> str:
    with urllib.request.urlopen(f"http://{address}{path}", timeout=10) as reply:
        return str(reply.read().decode())


def test_metrics_report_cluster_state(addresses: list[str]) -> None:
    text = fetch(addresses[0], "/metrics")
    assert 'swarm_manager_nodes{state="ready"} 1.0' in text
    assert "swarm_manager_services_total 0.0" in text
    assert "process_resident_memory_bytes" in text


def test_debug_endpoints_show_stacks_tasks_and_objects(addresses: list[str]) -> None:
    assert "MainThread" in fetch(addresses[1], "/debug/stacks")
    assert "Scheduler" in fetch(addresses[1], "/debug/tasks")
    assert "function" in fetch(addresses[1], "/debug/objects")
    with pytest.raises(urllib.error.HTTPError, match="404"):
        fetch(addresses[1], "/secrets")


def test_idle_clients_block_neither_requests_nor_shutdown(
    addresses: list[str], node: RealNode
) -> None:
    with ExitStack() as stack:
        for address in addresses * 2:
            host, _, port = address.rpartition(":")
            stack.enter_context(socket.create_connection((host.strip("[]"), int(port))))
        assert "swarm_manager_nodes" in fetch(addresses[0], "/metrics")
        assert "MainThread" in fetch(addresses[1], "/debug/stacks")
        manager = node.worker_pid("manager")
        os.kill(manager, signal.SIGTERM)
        node.wait_ready(without=manager)
    assert "killing unresponsive subprocess" not in node.log


def test_address_in_use_is_rejected(addresses: list[str]) -> None:
    with RealNode("--listen-metrics", addresses[0]) as other:
        status, line = other.run_until_exit()
    assert 78 == status
    assert f"--listen-metrics {addresses[0]}: cannot listen" in line
