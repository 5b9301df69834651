"""The linearizability checker accepts valid histories and detects injected violations."""

import random
from collections.abc import Callable, Iterator

import pytest

from tests.support.consistency.history import (
    FOREVER,
    Call,
    History,
    find_violations,
    is_linearizable,
)

SEEDS = range(200)


class Register:
    """A correct register that applies each call atomically."""

    def __init__(self) -> None:
        self.version = 0
        self.value, self.id, self.written_version = "", "", 0

    def apply(self, call: Call) -> None:
        if call.kind == "read":
            call.outcome = "ok" if self.id else "absent"
            call.value, call.id, call.version = self.value, self.id, self.written_version
        elif call.kind == "create":
            call.outcome = "exists" if self.id else "ok"
            if not self.id:
                self._write(call, f"id{self.version}")
        elif call.id != self.id:
            call.outcome = "absent"
        elif call.kind == "remove":
            call.outcome, self.value, self.id, self.written_version = "ok", "", "", 0
        elif call.expected != self.written_version:
            call.outcome = "stale"
        else:
            call.outcome = "ok"
            self._write(call, self.id)

    def _write(self, call: Call, identity: str) -> None:
        self.version += 1
        self.value, self.id, self.written_version = call.value, identity, self.version
        call.id, call.version = identity, self.version


def valid_history(seed: int, count: int = 60, unknown_rate: float = 0.1) -> list[Call]:
    """Generate overlapping calls, some of which have an unknown outcome."""
    rng, register = random.Random(seed), Register()
    calls = []
    for number in range(count):
        applied_at = number + rng.random()
        call = _random_call(rng, register, number)
        call.start_time, call.end_time = (
            applied_at - 3 * rng.random(),
            applied_at + 3 * rng.random(),
        )
        before = (register.version, register.value, register.id, register.written_version)
        register.apply(call)
        if rng.random() < unknown_rate:
            if rng.random() < 0.5:
                register.version, register.value, register.id, register.written_version = before
            _lose_response(call)
        calls.append(call)
    return calls


def _random_call(rng: random.Random, register: Register, number: int) -> Call:
    kind = rng.choice(("read", "read", "create", "update", "update", "update", "remove"))
    stale = rng.random() < 0.2
    fields = {"id": register.id or "id0", "expected": register.written_version - stale}
    return Call("x", kind, f"v{number}", **(fields if kind in {"update", "remove"} else {}))


def _lose_response(call: Call) -> None:
    call.outcome, call.end_time, call.version = "unknown", FOREVER, 0
    call.id = call.id if call.kind in {"update", "remove"} else ""


@pytest.mark.parametrize("seed", SEEDS)
def test_valid_history_is_linearizable(seed: int):
    assert [] == find_violations(valid_history(seed))


def lose_a_write(calls: list[Call]) -> bool:
    """Add a read that returns the state from before an acknowledged update."""
    for index, call in enumerate(calls):
        if call.kind == "update" and call.outcome == "ok":
            before = Call(
                "x", "read", "older", call.id, start_time=500.0, end_time=501.0, outcome="ok"
            )
            before.version = call.expected
            calls[index + 1 :] = [
                later for later in calls[index + 1 :] if later.end_time < call.start_time
            ]
            calls.append(before)
            return True
    return False


def read_unwritten_value(calls: list[Call]) -> bool:
    for call in calls:
        if call.kind == "read" and call.outcome == "ok":
            call.value = "never"
            return True
    return False


def let_two_leaders_write(calls: list[Call]) -> bool:
    """Add a second successful update of the same version."""
    for call in calls:
        if call.kind == "update" and call.outcome == "ok":
            duplicate = Call(
                "x", "update", "twin", call.id, call.expected, call.start_time, call.end_time, "ok"
            )
            duplicate.version = 10_000
            calls.append(duplicate)
            return True
    return False


def lose_a_removal(calls: list[Call]) -> bool:
    for call in calls:
        if call.kind == "remove" and call.outcome == "ok":
            late = Call(
                "x", "read", "back", call.id, start_time=500.0, end_time=501.0, outcome="ok"
            )
            late.version = 1
            calls.append(late)
            return True
    return False


@pytest.mark.parametrize(
    "damage",
    [lose_a_write, read_unwritten_value, let_two_leaders_write, lose_a_removal],
)
def test_injected_violation_is_detected(damage: Callable[[list[Call]], bool]):
    tried = 0
    for seed in SEEDS:
        calls = valid_history(seed, unknown_rate=0.0)
        if damage(calls):
            tried += 1
            assert not is_linearizable(calls), seed
    assert tried > len(SEEDS) // 2


def strip_versions(calls: list[Call]) -> list[Call]:
    """Remove versions, as for objects that unrecorded writers also update."""
    for call in calls:
        call.expected = 0
        call.version = 0 if call.kind == "read" else call.version
    return calls


@pytest.mark.parametrize("seed", SEEDS[::4])
def test_valid_history_is_linearizable_without_versions(seed: int):
    assert [] == find_violations(strip_versions(valid_history(seed)))


@pytest.mark.parametrize("damage", [lose_a_write, read_unwritten_value, lose_a_removal])
def test_injected_violation_is_detected_without_versions(damage: Callable[[list[Call]], bool]):
    histories = [valid_history(seed, unknown_rate=0.0) for seed in SEEDS[::4]]
    damaged = [strip_versions(calls) for calls in histories if damage(calls)]
    assert len(damaged) > len(histories) // 2
    assert [] == [calls for calls in damaged if is_linearizable(calls)]


def steps(*calls: tuple[object, ...]) -> Iterator[Call]:
    """Yield sequential calls from (kind, value, expected, version, outcome) tuples."""
    for number, (kind, value, expected, version, outcome) in enumerate(calls):
        fields = {"id": "i", "expected": expected, "version": version, "outcome": outcome}
        end_time = FOREVER if outcome == "unknown" else number + 0.5
        yield Call("x", str(kind), str(value), start_time=number, end_time=end_time, **fields)  # type: ignore[arg-type]


def test_write_with_unknown_outcome_may_or_may_not_apply():
    prefix = [("create", "a", 0, 1, "ok"), ("update", "b", 1, 0, "unknown")]
    assert is_linearizable(steps(*prefix, ("read", "a", 0, 1, "ok")))
    assert is_linearizable(steps(*prefix, ("read", "b", 0, 2, "ok")))
    assert not is_linearizable(steps(*prefix, ("read", "b", 0, 2, "ok"), ("read", "a", 0, 1, "ok")))


def test_store_version_must_increase():
    history = [
        Call("x", "create", "a", "i", start_time=0, end_time=1, outcome="ok", version=7),
        Call("y", "create", "b", "j", start_time=2, end_time=3, outcome="ok", version=6),
    ]
    assert ["y: version 6 after 7 was acknowledged"] == find_violations(history)


def test_history_records_calls_and_outcomes():
    history = History()
    call = history.begin("x", "create", value="a")
    assert [] == history.acknowledged()
    history.end(call, "ok", id="i", version=3)
    assert [call] == history.acknowledged()
    assert [] == find_violations(history.calls)
