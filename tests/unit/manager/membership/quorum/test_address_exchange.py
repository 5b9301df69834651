"""Tests for the announcement of address changes between managers."""

import random
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmd.api.protos.quorum_pb2 import MeetResponse
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from workers.manager.membership.quorum import addresses
from workers.manager.membership.quorum.addresses import AddressBook, AddressExchange

OLD_ADDRESS, NEW_ADDRESS, PEER = "10.0.0.1:4242", "10.0.0.81:4242", "10.0.0.2:4242"
MOVED_FROM, MOVED_TO = "10.0.0.3:4242", "10.0.0.83:4242"


@pytest.fixture
def announcements(book: AddressBook, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the addresses that are announced to the peer."""
    received: list[str] = []

    async def exchange(target: str, own_address: str, _: Any) -> MeetResponse:
        assert book.members["other"] == target
        received.append(own_address)
        return MeetResponse(node_id="other")

    monkeypatch.setattr(addresses, "exchange_addresses", exchange)
    return received


@pytest.fixture
def book(tmp_path: Path) -> AddressBook:
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id="own", members={"own": OLD_ADDRESS, "other": PEER}).save(state_dir.quorum)
    return AddressBook(state_dir)


@pytest.fixture
def announce(book: AddressBook) -> Callable[[str], Any]:
    """Provide a function that sets this manager's address and runs one round."""
    current = SimpleNamespace(text=OLD_ADDRESS)

    async def refresh(*_: str) -> str:
        return current.text

    certificates = SimpleNamespace(identity=SimpleNamespace(node_id="own"))
    exchange = AddressExchange(
        book,
        SimpleNamespace(refresh=refresh),
        lambda: certificates,
        interval=(1, 1),
        clock=FakeClock(),
        rng=random.Random(0),
    )

    async def announce_from(address: str) -> None:
        current.text = address
        await exchange._run_round()

    return announce_from


async def test_address_is_announced_once(announcements, announce):
    await announce(OLD_ADDRESS)
    await announce(OLD_ADDRESS)
    assert [OLD_ADDRESS] == announcements


async def test_previous_address_is_announced_again(announcements, announce):
    for address in (OLD_ADDRESS, NEW_ADDRESS, OLD_ADDRESS):
        await announce(address)
    assert [OLD_ADDRESS, NEW_ADDRESS, OLD_ADDRESS] == announcements


async def test_old_address_is_announced_again_after_lost_response(
    announcements, announce, monkeypatch: pytest.MonkeyPatch
):
    await announce(OLD_ADDRESS)
    with monkeypatch.context() as patch:

        async def drop_response(_: str, own_address: str, __: Any) -> None:
            announcements.append(own_address)

        patch.setattr(addresses, "exchange_addresses", drop_response)
        await announce(NEW_ADDRESS)
    await announce(OLD_ADDRESS)
    assert [OLD_ADDRESS, NEW_ADDRESS, OLD_ADDRESS] == announcements


async def test_peers_are_queried_until_moved_manager_is_found(
    book, announce, monkeypatch: pytest.MonkeyPatch
):
    await book.set_members({"own": OLD_ADDRESS, "other": PEER, "third": MOVED_FROM})
    responses = {
        PEER: MeetResponse(node_id="other", members={"third": MOVED_FROM}),
        MOVED_TO: MeetResponse(node_id="third"),
    }
    contacted = []

    async def exchange(target: str, *_: Any) -> MeetResponse | None:
        contacted.append(target)
        return responses.get(target)

    monkeypatch.setattr(addresses, "exchange_addresses", exchange)
    await announce(NEW_ADDRESS)
    responses[PEER].members["third"] = MOVED_TO
    await announce(NEW_ADDRESS)
    assert MOVED_TO == book.members["third"]
    await announce(NEW_ADDRESS)
    assert MOVED_TO in contacted
    contacted.clear()
    await announce(NEW_ADDRESS)
    assert [] == contacted


async def test_announcement_during_round_overrides_response(
    book, announce, monkeypatch: pytest.MonkeyPatch
):
    async def respond_and_move(*_: Any) -> MeetResponse:
        await book.update_addresses({"other": MOVED_TO})
        return MeetResponse(node_id="other")

    monkeypatch.setattr(addresses, "exchange_addresses", respond_and_move)
    await announce(OLD_ADDRESS)
    assert MOVED_TO == book.members["other"]


async def test_peer_returning_to_old_address_is_notified_again(announcements, book, announce):
    await announce(OLD_ADDRESS)
    for own_address, other in ((NEW_ADDRESS, MOVED_TO), (OLD_ADDRESS, PEER)):
        await book.update_addresses({"other": other})
        await announce(own_address)
    assert [OLD_ADDRESS, NEW_ADDRESS, OLD_ADDRESS] == announcements
