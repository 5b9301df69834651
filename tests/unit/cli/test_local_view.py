"""Without a manager, `swarmd status` claims no more than the node can see."""

import json

import pytest

from swarmd.cli import local_view
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_state import NodeState
from swarmd.state.state_dir import StateDir

PARTIAL = "This is a partial view"


def row(name, state="running", slots=(1,), **fields):
    values = {"service_id": name, "name": f"shop_{name}", "state": state, "desired": len(slots)}
    return {"state": values | fields, "stack": "shop", "slots": slots}


FAILED = {"slot": 3, "state": "failed", "reason": "exit 1", "has_problem": True}
PROGRAMS = [
    row("web", slots=(2,), running=1),
    row("left", "stopped", ()),
    row("done", "exited"),
]


def read(tmp_path, names, programs=PROGRAMS, problems=()):
    facts = {"programs": json.dumps(programs), "problems": json.dumps(problems)}
    report = NodeReport(alive=True, facts={"processes": [{"name": "agent", "facts": facts}]})
    return local_view.read(report, StateDir(tmp_path), NodeState("ready"), names)


@pytest.mark.parametrize(
    ("names", "verdict", "status", "check_status"),
    [
        ("", "No problems on this server: 1 program running, 1 exited", 0, 0),
        ("web", PARTIAL, 0, 4),
        ("web.2", PARTIAL, 0, 4),
        ("shop", PARTIAL, 0, 4),
        ("done", PARTIAL, 4, 4),
        ("left", "The state of left is unknown", 4, 4),
        ("web.1", "The state of web.1 is unknown", 4, 4),
        ("web db", "The state of db is unknown", 4, 4),
    ],
)
def test_healthy_worker(tmp_path, names, verdict, status, check_status):
    answer = read(tmp_path, names.split())
    assert answer.verdict.startswith(verdict)
    assert "stopped" not in json.dumps(answer.to_json())
    assert (status, check_status) == (
        answer.exit_status(check=False),
        answer.exit_status(check=True),
    )


def test_replicas_have_their_own_states(tmp_path):
    programs = [row("web", "failed", (2, 3), has_problem=True, replicas=[FAILED])]
    statuses = [
        read(tmp_path, [name], programs).exit_status(check=False)
        for name in ("web", "web.2", "web.3")
    ]
    assert [4, 0, 4] == statuses


def test_lost_engine_makes_the_states_outdated(tmp_path):
    answer = read(tmp_path, ["web"], problems=[{"kind": "containers"}])
    assert answer.verdict.endswith("The states may be outdated")
    assert 4 == answer.exit_status(check=False)
