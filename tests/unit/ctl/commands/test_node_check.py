"""Tests for interpreting the probe output of `node check`."""

import pytest

from swarmd import api
from swarmd.ctl.commands.node.check import ProbeResult, describe_failures, describe_silent_probe

S = api.TaskState
ADDRESSES = {"a": "10.0.1.3", "b": "10.0.1.4"}
NAMES = {"a": "one", "b": "two"}


def parse_output(*lines: str) -> ProbeResult:
    result = ProbeResult()
    for line in lines:
        result.record(line)
    return result


def test_connected_nodes_have_no_failures():
    results = {
        "a": parse_output("resolved 10.0.1.4", "round", "reached 10.0.1.4", "round"),
        "b": parse_output("reached 10.0.1.3", "round"),
    }
    assert [] == describe_failures(results, ADDRESSES, NAMES)


def test_dns_and_traffic_failures_name_different_ports():
    results = {
        "a": parse_output("reached 10.0.1.3", "round"),
        "b": parse_output("resolved 10.0.1.3", "round"),
    }
    assert [
        "one → two: DNS lookup failed. Is port 7946 open for TCP and UDP?",
        "two → one: no traffic. Is UDP port 4789 open between them?",
    ] == describe_failures(results, ADDRESSES, NAMES)


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ([], "the probe did not start in time (not scheduled): use a longer --timeout"),
        (
            [(S.PREPARING, "")],
            "the probe did not start in time (preparing): use a longer --timeout",
        ),
        ([(S.REJECTED, "No such image: x"), (S.READY, "")], "the probe failed: No such image: x"),
        (
            [(S.FAILED, "exit 1"), (S.RUNNING, "")],
            "the probe started but produced no output in time: use a longer --timeout",
        ),
    ],
)
def test_silent_probe_is_explained(statuses, expected):
    probes = [api.Task(node_id="b", status=api.TaskStatus(state=S.FAILED, err="another node"))]
    probes += [
        api.Task(node_id="a", desired_state=S.RUNNING, status=api.TaskStatus(state=state, err=err))
        for state, err in statuses
    ]
    assert expected == describe_silent_probe(probes, "a")
