"""The node's status report file."""

import asyncio
import json
from dataclasses import replace

import pytest

from swarmd.node.phases import NodePhase
from swarmd.node.plan import NodeFacts
from swarmd.node.report import describe, keep_report
from swarmd.supervision.phases import Phase
from swarmd.supervision.supervisor import WorkerState

FACTS = NodeFacts(role="manager", node_id="n", cluster_id="c", remote_addr="a:1")
AGENT = WorkerState(
    "agent",
    Phase.RUNNING,
    pid=7,
    since=1.5,
    restarts=2,
    last_exit="exit status 1",
    version="0.2.0",
)
MANAGER = WorkerState("manager", Phase.RUNNING, pid=8, facts={"leader": "true"})
DOWN = WorkerState("manager", Phase.BACKOFF, reason="I/O error")


@pytest.mark.parametrize(
    ("phase", "workers", "expected"),
    [
        (NodePhase.STARTING, [DOWN, AGENT], ("starting", False, "waiting for its API (I/O error)")),
        (NodePhase.READY, [MANAGER, AGENT], ("ready", True, "")),
        (NodePhase.READY, [DOWN, AGENT], ("degraded", False, "waiting for its API (I/O error)")),
        (NodePhase.STOPPING, [MANAGER, AGENT], ("stopping", False, "")),
        (NodePhase.CLOSED, [], ("stopped", False, "")),
    ],
)
def test_readiness_is_reported(phase, workers, expected):
    facts = describe(FACTS, phase, workers, None)
    assert expected == (facts["phase"], facts["ready"], facts["reason"])


@pytest.mark.parametrize("phase", [NodePhase.STARTING, NodePhase.READY])
def test_locked_node_is_reported(phase):
    locked = replace(FACTS, locked="LOCKED: unlock it")
    facts = describe(locked, phase, [MANAGER, AGENT], None)
    assert ("locked", False) == (facts["phase"], facts["ready"])
    assert "LOCKED: unlock it" == facts["reason"]


def test_fatal_error_is_reported():
    facts = describe(FACTS, NodePhase.CLOSED, [], OSError("I/O error"))
    assert "I/O error" == facts["reason"]


def test_each_process_is_reported():
    facts = describe(FACTS, NodePhase.READY, [AGENT], None)
    assert [
        {
            "name": "agent",
            "state": "RUNNING",
            "pid": 7,
            "since": 1.5,
            "restarts": 2,
            "last_exit": "exit status 1",
            "reason": "",
            "version": "0.2.0",
            "facts": {},
        }
    ] == facts["processes"]


async def test_final_state_is_written_on_exit(tmp_path):
    facts = {"count": 0}
    async with keep_report(tmp_path / "node.json", lambda: facts) as report:
        for _ in range(100):
            facts["count"] += 1
            report.change()
    assert {"count": 100} == json.loads((tmp_path / "node.json").read_bytes())


async def test_write_failure_is_logged_once(tmp_path, caplog):
    async with keep_report(tmp_path / "missing" / "node.json", dict) as report:
        report.change()
    assert ["cannot write a file; retrying", "cannot keep a file in memory"] == [
        record.message for record in caplog.records
    ]


async def test_failed_write_is_retried(tmp_path, caplog):
    path = tmp_path / "run" / "node.json"
    async with keep_report(path, dict), asyncio.timeout(60):
        while not caplog.records:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.01)
        path.parent.mkdir()
        while not path.exists():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.01)
