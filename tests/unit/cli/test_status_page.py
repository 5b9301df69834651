"""swarmd status: one look at a node, in a terminal of 80 columns."""

import time
from typing import Any

import pytest
from click.testing import CliRunner

from swarmd.cli import status, status_page
from swarmd.cli.local_tasks import LocalTask, last_line, summarize_services
from swarmd.cli.node_report import NodeReport
from swarmd.state.state_dir import StateDir

NOW = time.time()


def program(name: str, state: str, pid: int = 0, **more: Any) -> dict[str, Any]:
    """As supervisord tells of it."""
    service, _, slot = name.partition(":")
    started = NOW - 100 if state != "STOPPED" else 0
    info = {"group": service, "name": slot, "statename": state, "pid": pid, "start": started}
    return info | {"stop": 0, "exitstatus": 0, "description": "Not started"} | more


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
MEASURED = {7: (12.0, 36 << 20), 8: (0.5, 1 << 20)}


def test_a_service_says_what_runs_of_what_is_wanted_and_how_it_failed_last():
    other, api = summarize_services(TASKS, MEASURED)
    assert ("api", 1, 2, 2) == tuple(api[key] for key in ("name", "running", "wanted", "restarts"))
    assert (12.0, 36 << 20) == (api["cpu_percent"], api["memory_bytes"])
    assert {"task": "b" * 25, "exit_code": 3, "at": NOW - 6} == api["last_failure"]
    assert (1, 1, None) == (other["running"], other["wanted"], other["last_failure"])


def page(monkeypatch: pytest.MonkeyPatch, *, ended: bool = False) -> str:
    monkeypatch.setattr(status_page.time, "time", lambda: NOW)
    services = summarize_services(TASKS, MEASURED)
    services[1]["last_failure"]["said"] = "ImportError: no module named payments " + "x" * 100
    facts = {
        "state": "ready",
        "reason": "",
        "node": {"id": "6sq0gjx4tl21hr72i5b4ruscn", "role": "manager", "leader": True},
        "versions": {"swarmd": "0.2.0", "agent": "0.2.0", "supervisord's plugin": "0.1.0"},
        "quorum": {},
        "control_api": "/var/run/swarmd.sock",
        "state_dir": "/var/lib/swarmd",
        "services": services,
        "processes": [],
        "tasks": [status._task_row(task, MEASURED) for task in TASKS],
    }
    monkeypatch.setattr(status_page, "_PIPE_WIDTH", 80)
    runner = CliRunner()
    with runner.isolation() as (out, *_):
        status_page.show(facts, ended=ended)
        return out.getvalue().decode()


def test_the_page_fits_a_terminal(monkeypatch: pytest.MonkeyPatch):
    for ended in (False, True):
        assert all(len(line) <= 80 for line in page(monkeypatch, ended=ended).splitlines())


def test_the_page_has_the_reason_of_a_failure_and_hides_what_ended(monkeypatch: pytest.MonkeyPatch):
    text = page(monkeypatch)
    assert "exit 3, 0:00:06 ago" in text
    assert "api: ImportError: no module named payments" in text
    assert "0.2.0 (supervisord's plugin 0.1.0)" in text
    assert "and 2 that ended: `swarmd status --all`" in text
    assert "exit 4" not in text
    assert "exit 4" in page(monkeypatch, ended=True)


def test_json_keeps_the_keys_of_a_task():
    row = status._task_row(TASKS[1], MEASURED)
    assert f"api:2.{'b' * 25}" == row["name"]
    released = "name state pid uptime_seconds restarts cpu_percent memory_bytes reason"
    assert set(released.split()) <= set(row)


def test_the_last_line_of_a_task_cannot_steer_the_terminal(tmp_path):
    assert "" == last_line(tmp_path)
    (tmp_path / "stdout.log").write_text("out\n")
    assert "out" == last_line(tmp_path)
    (tmp_path / "stderr.log").write_bytes(b"first\nbad \x1b[2J\xff\n\n")
    assert "bad ·[2J\ufffd" == last_line(tmp_path)


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        ({}, ""),
        ({"phase": "stopped", "reason": ""}, ""),
        ({"phase": "stopped", "reason": "port in use"}, "port in use"),
        ({"phase": "ready", "pid": 1}, "it was killed, or its host went down"),
    ],
)
def test_a_stopped_node_says_whether_somebody_wanted_that(tmp_path, facts, words):
    state, reason = status._state(NodeReport(alive=False, facts=facts), StateDir(tmp_path))
    assert "stopped" == state
    assert reason.startswith(words)


def test_a_node_whose_disk_is_full_is_not_ready(tmp_path, monkeypatch):
    place = StateDir(tmp_path)
    place.make()
    report = NodeReport(alive=True, facts={"ready": True})
    assert ("ready", "") == status._state(report, place)

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("os.posix_fallocate", full)
    state, reason = status._state(report, place)
    assert "degraded" == state
    assert "No space left on device" in reason
