"""Tests for the error message that is returned while there is no leader."""

import time

from swarmd.api.protos.quorum_pb2 import MeetResponse
from swarmd.security.root_ca import RootCA
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.unit.security.builders import make_certificates
from workers.manager.membership.quorum import outage
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.outage import OutageMonitor, describe_outage

MEMBERS = {"a": "10.0.0.1:4242", "b": "10.0.0.2:4242", "c": "10.0.0.3:4242"}


def test_message_lists_unreachable_managers_and_remedy():
    message = describe_outage(MEMBERS, {"c", "b"}, {"b": "n2", "c": "n3"}.__getitem__)
    assert (
        "there is no quorum: 2 of the 3 managers cannot be reached (n2 at 10.0.0.2:4242, n3 at"
        " 10.0.0.3:4242), and 2 must be running and connected. Start or unlock the missing"
        " managers. If they are permanently lost, run `swarmd stop` and then `swarmd start"
        " --force-new-cluster` on a surviving manager"
    ) == message


def test_message_during_election():
    assert (
        "there is no leader yet (b at 10.0.0.2:4242 cannot be reached), but enough"
        " managers are up: try again"
    ) == describe_outage(MEMBERS, {"b"})
    assert ("there is no leader yet, but enough managers are up: try again") == describe_outage(
        MEMBERS, ()
    )


def test_removed_member_is_not_listed():
    assert "removed" not in describe_outage({"a": "10.0.0.1:4242"}, {"removed"})


def test_message_while_joining():
    assert "this manager is still joining the quorum: try again" == describe_outage({}, ())


async def test_manager_with_reassigned_address_is_unreachable(tmp_path, monkeypatch):
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id="a", members=MEMBERS).save(state_dir.quorum)
    responses = {MEMBERS["b"]: MeetResponse(node_id="another"), MEMBERS["c"]: None}

    async def exchange(address: str, *_: object) -> MeetResponse | None:
        return responses[address]

    monkeypatch.setattr(outage, "exchange_addresses", exchange)
    certificates = make_certificates(RootCA.create(time.time()), time.time(), node_id="a")
    monitor = OutageMonitor(AddressBook(state_dir), lambda: certificates, FakeClock())
    await monitor.refresh()
    assert "there is no quorum: 2 of the 3 managers cannot be reached" in monitor.describe()
