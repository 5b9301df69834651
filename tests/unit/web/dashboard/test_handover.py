"""The dashboard's sockets and sessions during a restart."""

import contextlib
import json
import socket

import pytest

from swarmd.ipc.dashboard_handover import Handover, exchange, holding
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from workers.web.dashboard.links import LINK_SECONDS, SESSION_IDLE_SECONDS, Links, Permissions


@pytest.fixture
def state_dir(tmp_path):
    directory = StateDir(tmp_path / ("long" * 30))
    directory.node_report.parent.mkdir(parents=True)
    return directory


def give(state_dir, sessions=b"sessions"):
    """Hand over a new port as a web process that exits, and return its address."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert Handover([], b"") == exchange(state_dir, Handover([listener], sessions))
        return listener.getsockname()


def test_port_stays_open_and_is_claimed_once(state_dir):
    sessions = b"x" * (1 << 20)
    with holding(state_dir, pytest.fail):
        address = give(state_dir, sessions)
        with (
            socket.create_connection(address),
            contextlib.closing(exchange(state_dir, Handover())) as held,
        ):
            assert sessions == held.sessions
            held.listeners[0].accept()[0].close()
        assert not exchange(state_dir, Handover()).listeners
    assert None is exchange(state_dir, Handover())
    assert [] == list(state_dir.node_report.parent.iterdir())


def test_unclaimed_port_starts_the_web_process_and_then_closes(state_dir):
    started = []
    with holding(state_dir, started.append):
        address = give(state_dir)
    assert [state_dir] == started
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)


def test_sessions_are_dropped_if_a_web_process_has_started_without_them(state_dir, monkeypatch):
    with holding(state_dir, lambda _: None):
        give(state_dir)
        monkeypatch.chdir(state_dir.node_report.parent)
        with socket.socket(socket.AF_UNIX) as impatient:
            impatient.connect("dashboard-v1.sock")
        assert None is exchange(state_dir, Handover())


def test_restart_needs_no_writable_directory(tmp_path):
    with holding(StateDir(tmp_path), pytest.fail):
        assert None is exchange(StateDir(tmp_path), Handover())


def test_sessions_keep_their_permissions_deadlines_and_revocations():
    clock, anna = FakeClock(), Permissions(True, 1000, "anna")
    old, new = Links(clock), Links(clock)
    keys = [old.create(anna) for _ in range(5)]
    idle, active, revoked, later = map(old.redeem, keys[:4])
    old.revoke_link(keys[2])
    with old.session(active).keep_alive(), old.session(later).keep_alive():
        clock.advance(seconds=SESSION_IDLE_SECONDS - 1)
        new.load(json.loads(json.dumps(old.dump())))
    assert (anna, None) == (new.session(idle).permissions, new.session(revoked))
    new.revoke_link(keys[3])
    clock.advance(seconds=LINK_SECONDS - SESSION_IDLE_SECONDS + 2)
    assert [False, True, False] == [bool(new.session(token)) for token in (idle, active, later)]
    assert None is new.redeem(keys[4])
