"""What is told of a service that waits or failed."""

import pytest

from swarmd.api.protos.explain_pb2 import FilterVerdict, NodeVerdict, Placement
from swarmd.ctl.rollout.advice import explain_placement, last_lines


def verdict(host: str, *details: str) -> NodeVerdict:
    filters = [FilterVerdict(filter="f", detail=one) for one in details]
    return NodeVerdict(hostname=host, filters=[*filters, FilterVerdict(filter="x", passes=True)])


def placement(*nodes: NodeVerdict, count: int = 0) -> Placement:
    return Placement(reason="so", nodes=nodes, node_count=count or len(nodes))


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (placement(), "so (swarmctl explain web)"),
        (placement(verdict("vm", "drained")), "so: vm is drained (swarmctl node activate vm)"),
        (
            placement(verdict("a", "down"), verdict("b", "down")),
            "so: a, b are down (swarmctl explain web)",
        ),
        (
            placement(verdict("a", "drained", "zone==x (nobody knows this key)"), count=9),
            "so: a: drained; zone==x (nobody knows this key); and 8 more (swarmctl explain web)",
        ),
    ],
)
def test_a_service_without_a_node_is_told_the_command_that_helps(found: Placement, expected: str):
    assert expected == explain_placement("web", found)


def test_the_last_lines_of_a_task_cannot_steer_the_terminal():
    shown = last_lines(["first", "\x1b[2Jboom\t1", "", *"abcd"])
    assert [r"\x1b[2Jboom        1", *"abcd"] == shown
