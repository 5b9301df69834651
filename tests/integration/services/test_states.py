"""The commands of a real node give the same answer about a program."""

import json
import os
import signal
import sys

import pytest

from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.run()
        yield node


def ctl(node, words, *args, status=0):
    result = node.ctl(*words.split(), *args)
    assert result.returncode == status, result.stderr
    return result.stdout + result.stderr


def status(node, field, name):
    rows = json.loads(node.swarmd("status", "--json").stdout)[field]
    return [row for row in rows if name in (row.get("name"), row.get("service"))]


def test_program_that_exits_with_0_is_failing_everywhere(node):
    text = "the program exits with 0 shortly after each start"
    assert text in ctl(
        node, "service create --name=quits --restart-delay=200ms host true", status=1
    )
    for words in ("service ls", "ps", "stats quits", "service inspect quits", "explain quits"):
        assert f"failing: {text}" in ctl(node, words), words
    assert [row["state"] for row in status(node, "not_working", "quits")] == ["failing"]
    ctl(node, "service rm quits")


def test_failed_global_service_fails_a_later_update(node):
    flags = "--mode=global --restart-condition=none --update-monitor=1s"
    ctl(node, f"service create -d --name=each {flags} host false")
    wait(lambda: "each is failed" in ctl(node, "service ls"), "the failure")
    assert "exited with 1" in ctl(node, "service update --label-add=a=b each", status=1)
    ctl(node, "service rm each")


def test_restarts_keep_the_crash_and_memory_is_measured_once(node):
    script = "import os, time; data = b'x' * (40 << 20); os.fork() and print('up'); time.sleep(999)"
    ctl(
        node,
        "service create --name=app --update-monitor=100ms host",
        sys.executable,
        "-uSc",
        script,
    )
    wait(lambda: "up" in ctl(node, "logs app").split(), "the output")
    (task,) = (task for task in node.tasks() if task.service_annotations.name == "app")
    assert 40 < status(node, "services", "app")[0]["memory_bytes"] / (1 << 20) < 70
    os.kill(task.status.container.pid, signal.SIGKILL)
    wait(
        lambda: node.running(task.service_id) and task.id not in node.running(task.service_id),
        "the restart",
    )
    for _ in range(6):
        ctl(node, "service restart app")
    wait(lambda: task.id not in [item.id for item in node.tasks()], "the end of its history")
    (row,) = status(node, "services", "app")
    assert (row["restarts"], row["last_failure"]["exit_code"]) == (1, 137)
    output = ctl(node, "explain app")
    assert "Last failure: app.1 exited with 137" in output
    assert "  | up" in output
    assert ": revision 1\n" in output

    ctl(node, "service update --env-add=V=2 app")
    ctl(node, "service restart app")
    assert "Rolling back app to revision 1\n  - " in ctl(node, "service rollback app")
