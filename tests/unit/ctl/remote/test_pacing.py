"""The pause between new SSH connections. tests/packages/rolls/reboots.py uses the real firewall."""

from swarmd.ctl.remote.hosts import Host
from swarmd.ctl.remote.ssh import PAUSE_SECONDS, Pacer

HOST = Host("node1", "root")


def test_failure_delays_every_login_to_that_server_only():
    pacer = Pacer(lambda: 0)
    pacer.record(HOST, is_shared=False)
    assert pacer.claim(Host("node2"), can_wait=True) == 0
    assert pacer.claim(Host("node1", "anna", 22, "/socket"), can_wait=True) == PAUSE_SECONDS
    assert pacer.claim(HOST, can_wait=True) == 2 * PAUSE_SECONDS


def test_caller_that_cannot_wait_reserves_nothing():
    now = 0
    pacer = Pacer(lambda: now)
    pacer.record(HOST, is_shared=False)
    assert [pacer.claim(HOST, can_wait=False) for _ in range(2)] == [PAUSE_SECONDS] * 2
    now = PAUSE_SECONDS
    assert [pacer.claim(HOST, can_wait=False) for _ in range(2)] == [0, PAUSE_SECONDS]


def test_shared_connection_ends_the_pauses():
    pacer = Pacer(lambda: 0)
    pacer.record(HOST, is_shared=False)
    pacer.record(HOST, is_shared=True)
    assert [pacer.claim(HOST, can_wait=True) for _ in range(2)] == [0, 0]
