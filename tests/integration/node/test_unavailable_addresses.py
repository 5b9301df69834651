"""A single server runs its programs even if it cannot listen on its addresses."""

import socket
from contextlib import ExitStack

import pytest

from swarmd.cli.node_report import NodeReport
from swarmd.config import ENGINE_API_SOCKET, user_socket
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode, free_port, wait

pytestmark = pytest.mark.timeout(180)


def problems(node: RealNode) -> str:
    return " ".join(item["message"] for item in NodeReport.read(StateDir(node.state_dir)).problems)


def ping(path) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        client.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
        return b" 200 " in client.recv(100)


def test_programs_start_and_the_addresses_are_taken_later():
    with RealNode() as node, ExitStack() as other_program:
        node.start()
        service_id = node.create_service("sleep", "1000")
        before = node.wait_running(service_id, 1)
        node.swarmd("stop", "--tasks")
        ports = int(node.remote.partition(":")[2]), free_port()
        for port in ports:
            other_program.enter_context(socket.create_server(("127.0.0.1", port)))
        engine_api = node.root / "later" / ENGINE_API_SOCKET
        result = node.swarmd(
            "start", f"--listen-metrics=127.0.0.1:{ports[1]}", f"--listen-engine-api={engine_api}"
        )
        assert 0 == result.returncode, result.stderr
        assert f"cannot listen on {node.remote}: it is in use" in result.stderr
        node.wait_running(service_id, 1, exclude=before)
        assert "--listen-metrics" in problems(node)

        other_program.close()
        engine_api.parent.mkdir()
        wait(lambda: "listen" not in problems(node), "the addresses")
        for port in ports:
            socket.create_connection(("127.0.0.1", port)).close()

        user_sockets = [user_socket(node.socket), user_socket(engine_api)]
        for path in user_sockets:
            path.chmod(0o666)
        paths = [node.socket, engine_api, *user_sockets]
        modes = [path.stat().st_mode for path in paths]
        for path in paths:
            path.unlink()
        wait(lambda: modes == [p.exists() and p.stat().st_mode for p in paths], "the new sockets")
        assert 0 == node.ctl("service", "ls").returncode
        assert ping(engine_api)
