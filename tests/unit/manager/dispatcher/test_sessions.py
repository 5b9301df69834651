"""Tests for sessions, the registration rate limit and clone detection."""

from random import Random

import pytest

from swarmd.errors import Status, UnavailableError
from tests.fakes.clock import FakeClock
from workers.manager.dispatcher.sessions import (
    Feeds,
    NodeNotRegisteredError,
    SessionInvalidError,
    Sessions,
)


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def sessions(clock: FakeClock) -> Sessions:
    return Sessions(clock, Random(0))


def register(sessions: Sessions) -> str:
    sessions.count_attempt("n1")
    return sessions.register("n1")


def test_new_registration_invalidates_session(sessions: Sessions) -> None:
    first = register(sessions)
    sessions.check("n1", first)
    second = register(sessions)
    sessions.check("n1", second)
    with pytest.raises(SessionInvalidError, match="session invalid") as caught:
        sessions.check("n1", first)
    assert Status.INVALID_ARGUMENT == caught.value.status


def test_node_that_never_registered_is_not_found(sessions: Sessions) -> None:
    with pytest.raises(NodeNotRegisteredError, match="node not registered") as caught:
        sessions.check("n1", "any")
    assert Status.NOT_FOUND == caught.value.status


@pytest.mark.parametrize("session_id", ["", "made-up"])
def test_expected_node_has_no_valid_session(sessions: Sessions, session_id: str) -> None:
    sessions.expect("n1")
    with pytest.raises(SessionInvalidError):
        sessions.check("n1", session_id)


def test_four_sessions_are_allowed_in_eight_seconds(sessions: Sessions, clock: FakeClock) -> None:
    for _ in range(4):
        register(sessions)
        clock.advance(seconds=1)
    with pytest.raises(UnavailableError, match="node n1 exceeded rate limit count"):
        register(sessions)
    clock.advance(seconds=8)
    register(sessions)


def test_refused_attempts_do_not_prolong_the_wait(sessions: Sessions, clock: FakeClock) -> None:
    for _ in range(4):
        register(sessions)
    for _ in range(8):
        clock.advance(seconds=1)
        with pytest.raises(UnavailableError):
            register(sessions)
    clock.advance(seconds=0.1)
    register(sessions)


def test_removal_resets_rate_limit(sessions: Sessions) -> None:
    for _ in range(4):
        register(sessions)
    sessions.remove("n1")
    register(sessions)


def test_feed_keeps_remaining_changes() -> None:
    feeds = Feeds()
    with feeds.open("n1") as feed:
        feeds.wake("n1", "a", "b", "a", "c")
        feeds.wake("n2", "z")
        assert ["a", "b"] == feed.take(2)
        assert ["c"] == feed.take(2)
    assert "n1" not in feeds


async def test_wake_all_wakes_empty_feed() -> None:
    feeds = Feeds()
    with feeds.open("n1") as feed:
        feeds.wake_all(lost=True)
        await feed.wait()
        assert feed.lost
        assert [] == feed.take(9)


class Hosts:
    """Hosts that share one node ID. Each remembers its latest session ID."""

    def __init__(self, sessions: Sessions) -> None:
        self.sessions = sessions
        self.session_ids: dict[str, str] = {}

    def connect(self, host: str) -> str:
        """Register and use a session. Returns the original host if `host` is a clone."""
        original = self.sessions.find_original("n1", self.session_ids.get(host, ""), host)
        if not original:
            self.session_ids[host] = self.sessions.register("n1", host)
            self.sessions.touch("n1")
        return original


def test_original_host_keeps_node_id(sessions: Sessions, clock: FakeClock) -> None:
    hosts = Hosts(sessions)
    assert not hosts.connect("first")
    clock.advance(seconds=3600)
    assert not hosts.connect("copy")  # the node may simply have moved
    assert not hosts.connect("first")
    assert "first" == hosts.connect("copy")
    hosts.session_ids["copy"] = ""  # its agent restarts
    assert "first" == hosts.connect("copy")


def test_new_leader_identifies_original_by_stored_address(sessions: Sessions) -> None:
    hosts = Hosts(sessions)
    hosts.session_ids = {"first": "old-session", "copy": "old-session"}
    sessions.expect("n1", "first")
    assert not hosts.connect("copy")
    assert not hosts.connect("first")
    assert "first" == hosts.connect("copy")


def test_address_change_is_not_treated_as_clone(sessions: Sessions, clock: FakeClock) -> None:
    hosts = Hosts(sessions)
    hosts.connect("10.0.0.1")
    for host in ("10.0.0.2", "10.0.0.1", "10.0.0.3"):
        session = hosts.session_ids["10.0.0.1"]  # the same session from each address
        assert not sessions.find_original("n1", session, host)
        sessions.resume("n1", host)
        clock.advance(seconds=1)


def test_clone_can_register_after_original_is_down(sessions: Sessions) -> None:
    hosts = Hosts(sessions)
    for host in ("first", "copy", "first"):
        hosts.connect(host)
    assert hosts.connect("copy")
    sessions.remove("n1")
    assert not hosts.connect("copy")
