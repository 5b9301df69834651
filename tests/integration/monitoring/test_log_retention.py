"""Retained logs and log drivers on a real node."""

import json
import os
import re
import signal
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import docker
import pytest

from swarmd.config import ENGINE_API_SOCKET
from swarmd.rules.settings import options
from tests.support.nodes.cluster import RealNode, wait

RUNS = 51
TIMEOUT = 120


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        yield node


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stderr
    return result.stdout


def create(node: RealNode, name: str, script: str, *flags: str) -> str:
    command = ("service", "create", "--detach", "--name", name, *flags, "host", "sh", "-c", script)
    return ctl(node, *command).strip()


def records(node: RealNode, name: str, *flags: str) -> list[dict[str, str]]:
    """Return the log lines, or none while the agent is not connected."""
    result = node.ctl("service", "logs", "--format", "json", *flags, name)
    return [] if result.returncode else [json.loads(line) for line in result.stdout.splitlines()]


def texts(node: RealNode, name: str, *flags: str) -> list[str]:
    return [record["text"].strip() for record in records(node, name, *flags)]


def stop(node: RealNode, name: str) -> None:
    """Scale a service to zero, and wait until the store has none of its tasks."""
    ctl(node, "service", "scale", "--detach", f"{name}=0")
    wait(lambda: not ctl(node, "service", "ps", "-q", name), "the tasks' removal", TIMEOUT)


def test_first_error_of_a_crash_loop_survives_restarts(node: RealNode, tmp_path: Path):
    count = tmp_path / "count"
    count.touch()
    script = (
        f"echo >> {count}; run=$(wc -l < {count}); echo error $run >&2;"
        f" [ $run -lt {RUNS} ] && exit 1; exec sleep 1000"
    )
    # A limit on the attempts disables the backoff and the circuit breaker.
    create(node, "loop", script, "--restart-delay", "1ms", "--restart-max-attempts", "100")
    expected = [f"error {run}" for run in range(1, RUNS + 1)]
    wait(lambda: len(count.read_text()) == RUNS, "all restarts", TIMEOUT)
    wait(lambda: expected == texts(node, "loop"), "the errors of all runs", TIMEOUT)

    stop(node, "loop")
    agent = node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    node.wait_ready(without=agent)
    wait(lambda: expected[-2:] == texts(node, "loop", "--tail", "2"), "the new agent", TIMEOUT)
    lines = records(node, "loop")
    assert expected == [line["text"].strip() for line in lines]
    window = ("--since", lines[9]["time"], "--until", lines[19]["time"])
    assert expected[9:20] == texts(node, "loop", *window)
    assert expected[17:20] == texts(node, "loop", *window, "--tail", "3")
    first = node.ctl("service", "logs", "--details", "loop").stderr.splitlines()[0]
    assert re.fullmatch(r"loop\.1\.\w{12}@\S+ +\| error 1", first)

    # The Docker CLI inspects the task of each line.
    with closing(docker.APIClient(f"unix://{node.root / ENGINE_API_SOCKET}", "1.41")) as client:
        text = b"".join(client.service_logs("loop", stderr=True, details=True)).decode()
        assert expected == [line.partition(" ")[2] for line in text.splitlines()]
        assert 1 == client.inspect_task(lines[0]["task_id"])["Slot"]


def test_changed_limits_reach_running_tasks(node: RealNode):
    service_id = create(node, "limited", "exec sleep 1000")
    wait(lambda: node.running(service_id), "the task", TIMEOUT)
    running = node.running(service_id)
    ctl(node, "service", "update", "--detach", "--log-retention", "1h", "limited")

    def retention() -> dict[str, float]:
        return {task.id: options.of_task(task).log_retention for task in node.tasks(service_id)}

    wait(lambda: dict.fromkeys(running, 3600) == retention(), "the new label", TIMEOUT)


def test_file_driver_writes_a_fixed_path_and_keeps_service_logs(node: RealNode, tmp_path: Path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "log").symlink_to("disk")
    flags = ("--log-driver", "file", "--log-opt", f"path={tmp_path}/log/new/{{{{.Task.Slot}}}}.log")
    create(node, "file", "echo hello; exec sleep 1000", *flags)
    file = tmp_path / "disk" / "new" / "1.log"
    wait(lambda: file.exists() and file.read_text() == "hello\n", "the line in the file", TIMEOUT)
    wait(lambda: ["hello"] == texts(node, "file"), "the line in the service's logs", TIMEOUT)


def test_stalled_syslog_receiver_does_not_block_tasks(node: RealNode, tmp_path: Path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"syslog-address=tcp://127.0.0.1:{server.getsockname()[1]}"
        script = f"echo first; yes {'x' * 999} | head -n 30000; echo finished; exec sleep 1000"
        create(node, "flood", script, "--log-driver", "syslog", "--log-opt", address)
        wait(lambda: ["finished"] == texts(node, "flood", "--tail", "1"), "all output", TIMEOUT)
        server.settimeout(TIMEOUT)
        with server.accept()[0] as connection, connection.makefile("rb") as lines:
            connection.settimeout(TIMEOUT)
            assert re.fullmatch(
                rb"<30>\w{3} [ \d]\d [\d:]{8} \S+ flood\[\d+\]: first\n", next(lines)
            )
            assert any(b"swarmd: dropped " in line for line in lines)
