"""Tests for the manager addresses in quorum.json."""

import pytest

from swarmd.state.quorum_file import QuorumFile
from workers.manager.membership.quorum.addresses import merge_addresses

FILE = QuorumFile(
    node_id="a", members={"a": "10.0.0.1:4242", "b": "10.0.0.2:4242", "c": "127.0.0.1:4242"}
)


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"a": "10.0.0.9:4242"}, {"a": "10.0.0.9:4242"}),
        ({"a": ""}, {"a": "10.0.0.1:4242"}),
        ({"b": "10.0.0.8:4242", "d": "m4:4242"}, {"b": "10.0.0.8:4242", "d": "m4:4242"}),
        ({"b": ""}, {"b": "10.0.0.2:4242"}),
        ({"b": "127.0.0.1:4242"}, {"b": "10.0.0.2:4242"}),
        ({"c": ""}, {"c": ""}),  # an older release stored a loopback address
        (dict.fromkeys("ab", "127.0.0.1:4242"), {"a": "127.0.0.1:4242", "b": "10.0.0.2:4242"}),
    ],
)
def test_empty_or_self_address_does_not_replace_known_address(reported, expected):
    assert expected == merge_addresses(reported, FILE)


def test_last_reached_address_is_also_tried():
    file = FILE.with_reached("b", "10.0.0.2:4242").with_reached("c", "10.0.0.3:4242")
    assert {
        "a": ["10.0.0.1:4242"],
        "b": ["10.0.0.2:4242"],
        "c": ["127.0.0.1:4242", "10.0.0.3:4242"],
    } == file.candidate_addresses()
