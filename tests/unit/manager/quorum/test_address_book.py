"""What a manager writes down of where the others are."""

import pytest

from swarmd.state.quorum_file import QuorumFile
from workers.manager.quorum.addresses import merge_addresses

FILE = QuorumFile(
    node_id="a", members={"a": "10.0.0.1:4242", "b": "10.0.0.2:4242", "c": "127.0.0.1:4242"}
)


@pytest.mark.parametrize(
    ("told", "written"),
    [
        ({"a": "10.0.0.9:4242"}, {"a": "10.0.0.9:4242"}),
        ({"a": ""}, {"a": "10.0.0.1:4242"}),
        ({"b": "10.0.0.8:4242", "d": "m4:4242"}, {"b": "10.0.0.8:4242", "d": "m4:4242"}),
        ({"b": ""}, {"b": "10.0.0.2:4242"}),
        ({"b": "127.0.0.1:4242"}, {"b": "10.0.0.2:4242"}),
        ({"c": ""}, {"c": ""}),  # as a release before had it written
        (dict.fromkeys("ab", "127.0.0.1:4242"), {"a": "127.0.0.1:4242", "b": "10.0.0.2:4242"}),
    ],
)
def test_an_address_that_leads_to_oneself_or_nowhere_replaces_none(told, written):
    assert written == merge_addresses(told, FILE)


def test_a_member_is_looked_for_where_it_was_reached_too():
    found = FILE.with_reached("b", "10.0.0.2:4242").with_reached("c", "10.0.0.3:4242")
    assert {
        "a": ["10.0.0.1:4242"],
        "b": ["10.0.0.2:4242"],
        "c": ["127.0.0.1:4242", "10.0.0.3:4242"],
    } == found.candidate_addresses()
