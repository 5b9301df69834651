"""Tests for interpreting the probe output of `node check`."""

from swarmd.ctl.commands.node.check import ProbeResult, describe_failures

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
