"""Tests for advice about waiting and failed services."""

import pytest

from swarmd.api.protos.explain_pb2 import FilterVerdict, NodeVerdict, Placement
from swarmd.ctl.rollout.advice import explain_placement, last_lines


def verdict(host: str, *details: str) -> NodeVerdict:
    filters = [FilterVerdict(filter="f", detail=detail) for detail in details]
    return NodeVerdict(hostname=host, filters=[*filters, FilterVerdict(filter="x", passes=True)])


def make_placement(*nodes: NodeVerdict, count: int = 0) -> Placement:
    return Placement(reason="no fit", nodes=nodes, node_count=count or len(nodes))


@pytest.mark.parametrize(
    ("placement", "expected"),
    [
        (make_placement(), "cannot start: no fit (swarmctl explain web)"),
        (
            make_placement(verdict("vm", "drained")),
            "cannot start: vm is drained (swarmctl node activate vm)",
        ),
        (
            make_placement(verdict("a", "down"), verdict("b", "down")),
            "cannot start: a, b are down (swarmctl explain web)",
        ),
        (
            make_placement(verdict("a", "drained", "zone==x (unknown key)"), count=9),
            "cannot start: a: drained; zone==x (unknown key); and 8 more (swarmctl explain web)",
        ),
    ],
)
def test_placement_advice_suggests_command(placement: Placement, expected: str):
    assert expected == explain_placement("web", placement)


def test_log_tail_escapes_control_characters():
    lines = last_lines(["first", "\x1b[2Jboom\t1", "", *"abcd"])
    assert [r"\x1b[2Jboom        1", *"abcd"] == lines
