"""Tests for advice about waiting and failed services."""

from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.explain_pb2 import FilterVerdict, NodeVerdict, Placement
from swarmd.ctl.rollout.advice import explain_placement, fetch_log_tail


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


async def tail_of(*chunks: bytes) -> list[str]:
    async def subscribe(_):
        for data in chunks:
            yield api.SubscribeLogsMessage(messages=[api.LogMessage(data=data)])

    return await fetch_log_tail(SimpleNamespace(logs=SimpleNamespace(SubscribeLogs=subscribe)), "t")


async def test_log_tail_escapes_control_characters():
    lines = await tail_of(b"first\n\x07\x1b[2Jboom\t1\n\n", b"a\nb\nc\nd")
    assert [r"\x07boom   1", *"abcd"] == lines


async def test_log_tail_is_short_for_output_without_a_newline():
    assert ["x" * 500] * 5 == await tail_of(*[b"x" * (16 << 10)] * 100)
