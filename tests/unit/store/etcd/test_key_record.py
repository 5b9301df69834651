"""Tests that every member can decrypt every value throughout a data key rotation."""

from dataclasses import dataclass, field
from random import Random

import pytest

from swarmd.store.etcd.key_record import KeyRecord, Step, next_step

STABLE = KeyRecord(("a",), "a", exposed=False)
EXPOSED = KeyRecord(("a",), "a", exposed=True)
DISTRIBUTING = KeyRecord(("a", "b"), "a", exposed=False)
REENCRYPTING = KeyRecord(("a", "b"), "b", exposed=False)
ALL = {1: {"a", "b"}, 2: {"a", "b"}}


@pytest.mark.parametrize("record", [STABLE, EXPOSED, DISTRIBUTING, REENCRYPTING])
def test_record_round_trip(record: KeyRecord):
    assert record == KeyRecord.from_bytes(record.to_bytes())


@pytest.mark.parametrize(
    ("record", "locked", "expected"),
    [
        (STABLE, True, Step.NOTHING),
        (STABLE, False, Step.MARK_EXPOSED),
        (EXPOSED, False, Step.NOTHING),
        (EXPOSED, True, Step.DISTRIBUTE),
        (DISTRIBUTING, True, Step.ACTIVATE),
        (DISTRIBUTING, False, Step.ABORT),
        (REENCRYPTING, True, Step.REENCRYPT),
        (REENCRYPTING, False, Step.MARK_EXPOSED),
    ],
)
def test_next_step(record: KeyRecord, locked: bool, expected: Step):
    assert expected is next_step(record, {"a", "b"}, ALL, locked=locked)


def test_activation_waits_for_all_members():
    assert Step.NOTHING is next_step(DISTRIBUTING, {"a", "b"}, {**ALL, 3: {"a"}}, locked=True)


def test_rotation_is_aborted_if_new_key_was_lost():
    assert Step.ABORT is next_step(DISTRIBUTING, {"a"}, ALL, locked=True)


def test_ids_in_use():
    assert [{"a"}, {"a"}, {"a", "b"}] == [
        record.ids_in_use for record in (STABLE, DISTRIBUTING, REENCRYPTING)
    ]


@dataclass
class Member:
    """A manager, with the keys on its disk and its position in the shared history."""

    number: int
    keys: list[str]
    position: int = 0
    is_learner: bool = False


@dataclass
class Simulation:
    """Managers that follow the rotation protocol in a random order.

    A value is represented by the ID of the key that encrypts it. Every state of the store is kept,
    because a member must be able to read all states from its position onward on its own.
    """

    rng: Random
    members: dict[int, Member] = field(default_factory=dict)
    history: list[tuple[KeyRecord, tuple[str, ...]]] = field(default_factory=list)
    reported: dict[int, set[str]] = field(default_factory=dict)
    locked: bool = False
    generated: int = 0
    leader: int = 1

    def __post_init__(self) -> None:
        record = KeyRecord(("k0",), "k0", exposed=True)
        self.history.append((record, ("k0",) * 6))
        for number in (1, 2, 3):
            self.members[number] = Member(number, ["k0"])
            self.reported[number] = {"k0"}

    @property
    def record(self) -> KeyRecord:
        return self.history[-1][0]

    def write(self, record: KeyRecord, values: tuple[str, ...] | None = None) -> None:
        self.history.append((record, self.history[-1][1] if values is None else values))

    def act(self) -> None:
        frequent = (self.lead, self.sync_keys, self.follow)
        rare = (self.put, self.change_leader, self.toggle_autolock, self.join, self.leave)
        self.rng.choice((*frequent, *frequent, *frequent, *rare))()

    def put(self) -> None:
        values = list(self.history[-1][1])
        values[self.rng.randrange(len(values))] = self.record.seals
        self.write(self.record, tuple(values))

    def follow(self) -> None:
        member = self.rng.choice(list(self.members.values()))
        member.position = min(len(self.history) - 1, member.position + self.rng.randrange(4))

    def sync_keys(self) -> None:
        """Update a member's keys to match the last record that it has seen."""
        member = self.rng.choice(list(self.members.values()))
        if member.number == self.leader:
            member.position = len(self.history) - 1
        required = self.history[member.position][0].ids
        available = {*member.keys}
        if not set(required) <= available and (
            self.locked or not self.history[member.position][0].is_distributing
        ):
            available |= {*self.members[self.leader].keys}
        if set(required) <= available:
            member.keys = list(required)
            if not member.is_learner:
                self.reported[member.number] = {*required}

    def lead(self) -> None:
        member = self.members[self.leader]
        member.position = len(self.history) - 1
        record, values = self.history[-1]
        reported = {number: self.reported.get(number, set()) for number in self.members}
        step = next_step(record, member.keys, reported, locked=self.locked)
        if step is Step.MARK_EXPOSED:
            self.write(record.mark_exposed())
        elif step is Step.DISTRIBUTE:
            self.generated += 1
            self.write(record.start_rotation(f"k{self.generated}"))
            if self.rng.random() < 0.8:  # otherwise the leader dies before saving the key
                member.keys = [record.seals, f"k{self.generated}"]
        elif step is Step.ABORT:
            self.write(record.abort_rotation())
        elif step is Step.ACTIVATE:
            self.write(record.activate_newest())
        elif step is Step.REENCRYPT:
            old = [index for index, key in enumerate(values) if key != record.seals]
            if old:
                reencrypted = list(values)
                reencrypted[old[0]] = record.seals
                self.write(record, tuple(reencrypted))
            else:
                self.write(record.finish_rotation())

    def change_leader(self) -> None:
        self.leader = self.rng.choice(
            [member.number for member in self.members.values() if not member.is_learner]
        )
        self.members[self.leader].position = len(self.history) - 1

    def toggle_autolock(self) -> None:
        if self.rng.random() < 0.08:
            self.locked = not self.locked

    def join(self) -> None:
        """Promote or remove the current learner, or add one with the leader's keys."""
        for member in self.members.values():
            if member.is_learner:
                if self.record.ids_in_use <= self.reported[member.number]:
                    member.is_learner, member.position = False, len(self.history) - 1
                else:
                    del self.members[member.number]
                return
        if len(self.members) < 5:
            number = max(self.members) + 1
            leader = self.members[self.leader]
            self.members[number] = Member(number, list(leader.keys), len(self.history) - 1, True)
            self.reported[number] = {*leader.keys}

    def leave(self) -> None:
        others = [number for number in self.members if number != self.leader]
        if len(others) > 1 and self.rng.random() < 0.2:
            del self.members[self.rng.choice(others)]

    def check(self) -> None:
        """Assert that each voter can decrypt every state that its etcd member might have."""
        for member in self.members.values():
            if not member.is_learner:
                needed = {key for _, values in self.history[member.position :] for key in values}
                assert needed <= {*member.keys}, (member, self.record)


@pytest.mark.parametrize("seed", range(20))
def test_every_member_can_always_decrypt(seed: int):
    simulation = Simulation(Random(seed))
    for _ in range(500):
        simulation.act()
        simulation.check()


def test_simulation_completes_rotations():
    stable_keys: set[str] = set()
    for seed in range(10):
        simulation = Simulation(Random(seed))
        for _ in range(2_000):
            simulation.act()
        stable_keys |= {
            f"{seed} {record.newest}" for record, _ in simulation.history if len(record.ids) == 1
        }
    assert len(stable_keys) > 15
