"""The content and layout of `swarmd status`."""

import resource
import subprocess
import time
from typing import Any

import pytest
from click.testing import CliRunner

from swarmd.cli import node_state, status_facts, status_page
from swarmd.cli.local_tasks import LocalTask, to_programs
from swarmd.cli.local_view import last_line
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_state import NodeState
from swarmd.ctl.json_messages import ServiceState
from swarmd.ctl.output import render as output
from swarmd.state.state_dir import StateDir
from tests.support.faults.disks import fill, tmpfs_mounts

# The disk probe forks, and other tests leave threads in this process.
pytestmark = pytest.mark.filterwarnings("ignore:This process .* use of fork:DeprecationWarning")
NOW = time.time()


def program(name: str, state: str, pid: int = 0, **overrides: Any) -> dict[str, Any]:
    """Build supervisord's process info for a task."""
    service, _, slot = name.partition(":")
    started = NOW - 100 if state != "STOPPED" else 0
    info = {"group": service, "name": slot, "statename": state, "pid": pid, "start": started}
    return info | {"stop": 0, "exitstatus": 0, "description": "Not started"} | overrides


TASKS = [
    LocalTask.from_process_info(info)
    for info in (
        program("api:1.aaaaaaaaaaaaaaaaaaaaaaaaa", "RUNNING", 7),
        program("api:2.bbbbbbbbbbbbbbbbbbbbbbbbb", "EXITED", exitstatus=3, stop=NOW - 6),
        program("api:2.ccccccccccccccccccccccccc", "EXITED", exitstatus=4, stop=NOW - 50),
        program("api:2.ddddddddddddddddddddddddd", "STOPPED"),
        program("agent-of-all:6sq0gjx4tl21hr72i5b4ruscn.eeeeeeeeeeeeeeeeeeeeeeeee", "RUNNING", 8),
    )
]
USAGE = {7: (12.0, 36 << 20), 8: (0.5, 1 << 20)}


def test_services_of_a_stopped_node(tmp_path):
    states = [program.state for program in to_programs(TASKS)]
    other, api = status_facts._services(states, TASKS, USAGE, StateDir(tmp_path))
    assert ("api", 1, 2, 2) == tuple(api[key] for key in ("name", "running", "wanted", "restarts"))
    assert (12.0, 36 << 20) == (api["cpu_percent"], api["memory_bytes"])
    assert {"task": "b" * 25, "exit_code": 3, "at": NOW - 6, "said": ""} == api["last_failure"]
    assert (1, 1, None) == (other["running"], other["wanted"], other["last_failure"])


def test_stopped_node_reports_one_dead_replica_of_two():
    (api,) = to_programs(TASKS[:3])
    assert ("failed", True, 1) == (api.state.state, api.state.has_problem, api.state.running)


def render(monkeypatch: pytest.MonkeyPatch) -> str:
    facts = {
        "state": "ready",
        "reason": "",
        "node": {"id": "6sq0gjx4tl21hr72i5b4ruscn", "role": "manager", "leader": True},
        "versions": {"swarmd": "0.2.0", "agent": "0.2.0", "supervisord's plugin": "0.1.0"},
        "quorum": {},
        "control_api": "/var/run/swarmd.sock",
        "state_dir": "/var/lib/swarmd",
        "processes": [],
        "tasks": [status_facts._task_row(task, USAGE) for task in TASKS],
    }
    monkeypatch.setattr(output, "is_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    runner = CliRunner()
    with runner.isolation() as (out, *_):
        status_page.show(facts)
        return out.getvalue().decode()


def test_full_page_has_versions_and_exited_tasks_in_80_columns(monkeypatch: pytest.MonkeyPatch):
    text = render(monkeypatch)
    assert all(len(line) <= 80 for line in text.splitlines())
    assert "0.2.0 (supervisord's plugin 0.1.0)" in text
    assert "exit 4" in text


def test_json_keeps_the_released_task_keys():
    row = status_facts._task_row(TASKS[1], USAGE)
    assert f"api:2.{'b' * 25}" == row["name"]
    released = "name state pid uptime_seconds restarts cpu_percent memory_bytes reason"
    assert set(released.split()) <= set(row)


def test_last_line_removes_colors_and_replaces_control_characters(tmp_path):
    assert "" == last_line(tmp_path)
    (tmp_path / "stdout.log").write_text("out\n")
    assert "out" == last_line(tmp_path)
    (tmp_path / "stderr.log").write_bytes(b"first\n\x1b[1;31mbad\x1b[0m \x1b[2J\x07\xff\n\x1b[m\n")
    assert "bad ·\ufffd" == last_line(tmp_path)


@pytest.mark.parametrize(
    ("facts", "prefix"),
    [
        ({}, ""),
        ({"phase": "stopped", "reason": ""}, ""),
        ({"phase": "stopped", "reason": "port in use"}, "port in use"),
        ({"phase": "ready", "pid": 1}, "it was killed, or its host went down"),
    ],
)
def test_stopped_node_reports_the_reason(tmp_path, facts, prefix):
    state, reason, *_ = node_state.check(NodeReport(alive=False, facts=facts), StateDir(tmp_path))
    assert "stopped" == state
    assert reason.startswith(prefix)


def test_services_have_the_counts_of_the_answer(tmp_path):
    """supervisord has a process for a replica that is not healthy yet, and none for another."""
    states = [ServiceState({"name": name, "desired": 3}) for name in ("api", "dead")]
    rows = status_facts._services(states, TASKS, USAGE, StateDir(tmp_path))
    assert [(0, 3), (0, 3)] == [(row["running"], row["wanted"]) for row in rows]


def test_full_disk_degrades_the_node():
    report = NodeReport(alive=True, facts={"ready": True})
    with tmpfs_mounts() as mount:
        state_dir = StateDir(mount("size=4m"))
        state_dir.make()
        assert NodeState("ready") == node_state.check(report, state_dir)
        fill(state_dir.root)
        reason = f"cannot write to {state_dir.root}/run: No space left on device"
        assert NodeState("degraded", reason) == node_state.check(report, state_dir)


def test_process_without_descriptors_degrades_the_node(tmp_path):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as agent:
        processes = [{"name": "agent", "pid": agent.pid, "facts": {}}]
        report = NodeReport(alive=True, facts={"ready": True, "processes": processes})
        assert NodeState("ready") == node_state.check(report, StateDir(tmp_path))
        resource.prlimit(agent.pid, resource.RLIMIT_NOFILE, (5, 5))
        state, reason, *_ = node_state.check(report, StateDir(tmp_path))
    assert "degraded" == state
    assert reason.startswith(f"agent (PID {agent.pid}) has reached its limit of 5 open files")


def test_quorum_state_uses_raft_terms():
    facts = {"quorum": "follows", "lag": "0", "away": "node3"}
    assert "etcd follower; lag 0; unreachable node3" == status_page._quorum(facts)
