"""A manager says to the others where it is, as often as that changes."""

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
from workers.manager.quorum import addresses
from workers.manager.quorum.addresses import AddressBook, AddressExchange

HERE, THERE, OTHER = "10.0.0.1:4242", "10.0.0.81:4242", "10.0.0.2:4242"
LEFT, MOVED_TO = "10.0.0.3:4242", "10.0.0.83:4242"


@pytest.fixture
def told(book: AddressBook, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses of ours that the other manager was told."""
    found: list[str] = []

    async def meet(at: str, own: str, _: Any) -> MeetResponse:
        assert book.members["other"] == at
        found.append(own)
        return MeetResponse(node_id="other")

    monkeypatch.setattr(addresses, "exchange_addresses", meet)
    return found


@pytest.fixture
def book(tmp_path: Path) -> AddressBook:
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id="own", members={"own": HERE, "other": OTHER}).save(state_dir.quorum)
    return AddressBook(state_dir)


@pytest.fixture
def announce(book: AddressBook) -> Callable[[str], Any]:
    """Have this manager be at that address, and say so."""
    now = SimpleNamespace(text=HERE)

    async def look(*_: str) -> str:
        return now.text

    certificates = SimpleNamespace(identity=SimpleNamespace(node_id="own"))
    meeting = AddressExchange(
        book,
        SimpleNamespace(look=look),
        lambda: certificates,
        interval=(1, 1),
        clock=FakeClock(),
        rng=random.Random(0),
    )

    async def announced(address: str) -> None:
        now.text = address
        await meeting._round()

    return announced


async def test_an_address_is_told_once(told, announce):
    await announce(HERE)
    await announce(HERE)
    assert [HERE] == told


async def test_one_that_it_has_again_is_told_again(told, announce):
    for address in (HERE, THERE, HERE):
        await announce(address)
    assert [HERE, THERE, HERE] == told


async def test_after_an_answer_that_was_lost_the_old_one_is_told_again(
    told, announce, monkeypatch: pytest.MonkeyPatch
):
    await announce(HERE)
    with monkeypatch.context() as lost:

        async def unanswered(_: str, own: str, __: Any) -> None:
            told.append(own)

        lost.setattr(addresses, "exchange_addresses", unanswered)
        await announce(THERE)
    await announce(HERE)
    assert [HERE, THERE, HERE] == told


async def test_the_others_are_asked_until_a_manager_that_moved_too_is_found(
    book, announce, monkeypatch: pytest.MonkeyPatch
):
    await book.follow({"own": HERE, "other": OTHER, "third": LEFT})
    answers = {
        OTHER: MeetResponse(node_id="other", members={"third": LEFT}),
        MOVED_TO: MeetResponse(node_id="third"),
    }
    asked = []

    async def meet(at: str, *_: Any) -> MeetResponse | None:
        asked.append(at)
        return answers.get(at)

    monkeypatch.setattr(addresses, "exchange_addresses", meet)
    await announce(THERE)
    answers[OTHER].members["third"] = MOVED_TO
    await announce(THERE)
    assert MOVED_TO == book.members["third"]
    await announce(THERE)
    assert MOVED_TO in asked
    asked.clear()
    await announce(THERE)
    assert [] == asked


async def test_what_a_manager_says_during_a_round_counts_more_than_its_earlier_answer(
    book, announce, monkeypatch: pytest.MonkeyPatch
):
    async def answers_and_moves(*_: Any) -> MeetResponse:
        await book.learn({"other": MOVED_TO})
        return MeetResponse(node_id="other")

    monkeypatch.setattr(addresses, "exchange_addresses", answers_and_moves)
    await announce(HERE)
    assert MOVED_TO == book.members["other"]


async def test_a_manager_that_is_back_at_its_old_address_is_told_again(told, book, announce):
    await announce(HERE)
    for own, other in ((THERE, MOVED_TO), (HERE, OTHER)):
        await book.learn({"other": other})
        await announce(own)
    assert [HERE, THERE, HERE] == told
