"""What the containers of a check say of each other, and what that means."""

from swarmd.ctl.commands.node.check import ProbeResult, describe_failures

ADDRESSES = {"a": "10.0.1.3", "b": "10.0.1.4"}
NAMES = {"a": "one", "b": "two"}


def said(*lines: str) -> ProbeResult:
    heard = ProbeResult()
    for line in lines:
        heard.record(line)
    return heard


def test_nothing_is_wrong_where_each_reaches_the_other():
    found = {
        "a": said("knows 10.0.1.4", "round", "reached 10.0.1.4", "round"),
        "b": said("reached 10.0.1.3", "round"),
    }
    assert [] == describe_failures(found, ADDRESSES, NAMES)


def test_who_is_not_known_lacks_the_gossip_and_who_does_not_answer_the_traffic():
    found = {"a": said("reached 10.0.1.3", "round"), "b": said("knows 10.0.1.3", "round")}
    assert [
        "one → two: not known there. Is port 7946 open, TCP and UDP?",
        "two → one: no traffic. Is UDP port 4789 open between them?",
    ] == describe_failures(found, ADDRESSES, NAMES)
