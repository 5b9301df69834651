"""What a call is told while no manager leads."""

import time

from swarmd.api.protos.quorum_pb2 import MeetResponse
from swarmd.security.root_ca import RootCA
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.unit.security.builders import make_certificates
from workers.manager.quorum import outage
from workers.manager.quorum.addresses import AddressBook
from workers.manager.quorum.outage import OutageMonitor, describe_outage

THREE = {"a": "10.0.0.1:4242", "b": "10.0.0.2:4242", "c": "10.0.0.3:4242"}


def test_it_says_how_many_are_away_and_which_and_what_to_do():
    said = describe_outage(THREE, {"c", "b"}, {"b": "n2", "c": "n3"}.__getitem__)
    assert (
        "there is no quorum: 2 of the 3 managers cannot be reached (n2 at 10.0.0.2:4242,"
        " n3 at 10.0.0.3:4242), and 2 have to run and reach each other. Start those that are down,"
        " and unlock those that are locked; if they are lost for good: `swarmd stop`, and then"
        " `swarmd start --force-new-cluster`, on one that is left"
    ) == said


def test_with_enough_of_them_there_a_leader_is_on_its_way():
    assert (
        "there is no leader now (b at 10.0.0.2:4242 cannot be reached), though enough"
        " managers are up: try again"
    ) == describe_outage(THREE, {"b"})
    assert ("there is no leader now, though enough managers are up: try again") == describe_outage(
        THREE, ()
    )


def test_who_was_taken_out_meanwhile_is_not_missed():
    assert "b" not in describe_outage({"a": "10.0.0.1:4242"}, {"b"})


def test_a_manager_that_has_not_joined_yet_says_so():
    assert "this manager is still joining the others: try again" == describe_outage({}, ())


async def test_a_manager_whose_address_another_one_has_by_now_is_away(tmp_path, monkeypatch):
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id="a", members=THREE).save(state_dir.quorum)
    answers = {THREE["b"]: MeetResponse(node_id="another"), THREE["c"]: None}

    async def meet(address: str, *_: object) -> MeetResponse | None:
        return answers[address]

    monkeypatch.setattr(outage, "exchange_addresses", meet)
    own = make_certificates(RootCA.create(time.time()), time.time(), node_id="a")
    asking = OutageMonitor(AddressBook(state_dir), lambda: own, FakeClock())
    await asking.refresh()
    assert "there is no quorum: 2 of the 3 managers cannot be reached" in asking.describe()
