"""Record calls on registers and check that the history is linearizable.

A history is linearizable if each call can take effect at a single instant between its start and
end. Linearizability is a local property (Herlihy and Wing), so each register is checked separately,
using Wing and Gong's search with Lowe's memoization.

A call with an unknown outcome may take effect at any time after it starts, or never.
"""

import itertools
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

FOREVER: Final = float("inf")


@dataclass(slots=True, eq=False)
class Call:
    """An operation on a named register.

    `kind` is create(value), update(id, expected, value), remove(id) or read. A register gets a new
    ID each time it is created. `outcome`, `id` and `version` come from the response. The outcome is
    ok, exists, stale or absent, or unknown if there was no response. `expected` and `version` are 0
    if writers outside the history can also change the version.
    """

    name: str
    kind: str
    value: str = ""
    id: str = ""
    expected: int = 0
    start_time: float = 0.0
    end_time: float = FOREVER
    outcome: str = "unknown"
    version: int = 0


@dataclass(frozen=True, slots=True)
class State:
    """A register's contents. An unknown version is 0 and an unknown ID is empty."""

    value: str
    version: int
    id: str

    def matches(self, call: Call) -> bool:
        """Return whether the call may refer to this instance of the register."""
        return self.id in {"", call.id}


class History:
    """A thread-safe list of calls, ordered by start time."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self._lock = threading.Lock()

    def begin(self, name: str, kind: str, **fields: Any) -> Call:
        call = Call(name, kind, **fields, start_time=time.monotonic())
        with self._lock:
            self.calls.append(call)
        return call

    def end(self, call: Call, outcome: str, **fields: Any) -> None:
        for name, value in fields.items():
            setattr(call, name, value)
        call.outcome, call.end_time = outcome, time.monotonic()

    def acknowledged(self, since: float = 0.0) -> list[Call]:
        """Return the successful writes that started at or after `since`."""
        return [
            call
            for call in list(self.calls)
            if call.kind != "read" and call.outcome == "ok" and call.start_time >= since
        ]


def find_violations(calls: Iterable[Call]) -> list[str]:
    """Return a message for each consistency violation in the history."""
    all_calls = list(calls)
    registers: dict[str, list[Call]] = defaultdict(list)
    for call in all_calls:
        registers[call.name].append(call)
    violations = [
        f"{name}: not linearizable"
        for name, register_calls in registers.items()
        if not is_linearizable(register_calls)
    ]
    return violations + list(_find_version_violations(all_calls))


def is_linearizable(calls: Iterable[Call]) -> bool:
    """Check the calls on a single register that initially does not exist."""
    search = _Search(sorted(calls, key=lambda call: call.start_time))
    return search.run()


def _find_version_violations(calls: Iterable[Call]) -> Iterator[str]:
    """Find duplicate or decreasing versions, which indicate two concurrent leaders.

    Versions are global to the store and increase with each transaction.
    """
    writes = [call for call in calls if call.kind in {"create", "update"} and call.outcome == "ok"]
    by_end = sorted(writes, key=lambda call: call.end_time)
    newest, finished = 0, 0
    for write in sorted(writes, key=lambda call: call.start_time):
        while finished < len(by_end) and by_end[finished].end_time < write.start_time:
            newest = max(newest, by_end[finished].version)
            finished += 1
        if write.version <= newest:
            yield f"{write.name}: version {write.version} after {newest} was acknowledged"
    versions = sorted(call.version for call in writes)
    for version, next_version in itertools.pairwise(versions):
        if version == next_version:
            yield f"version {version} was assigned twice"


@dataclass(slots=True)
class _Search:
    calls: list[Call]
    _seen: set[tuple[int, State | None]] = field(default_factory=set)

    def run(self) -> bool:
        """Search depth-first without recursion, skipping states that were already visited."""
        required = sum(
            1 << index for index, call in enumerate(self.calls) if call.outcome != "unknown"
        )
        steps = [self._steps(0, None)]
        while steps:
            step = next(steps[-1], None)
            if step is None:
                steps.pop()
                continue
            applied, state = step
            if applied & required == required:
                return True
            if step not in self._seen:
                self._seen.add(step)
                steps.append(self._steps(applied, state))
        return not required

    def _steps(self, applied: int, state: State | None) -> Iterator[tuple[int, State | None]]:
        """Yield each valid next step, trying completed calls first. `applied` is a bit mask."""
        pending = [index for index in range(len(self.calls)) if not applied >> index & 1]
        first_end = min((self.calls[index].end_time for index in pending), default=FOREVER)
        ready = [index for index in pending if self.calls[index].start_time <= first_end]
        for index in sorted(ready, key=lambda i: self.calls[i].end_time):
            for after in next_states(self.calls[index], state):
                yield applied | 1 << index, after


def next_states(call: Call, state: State | None) -> Iterator[State | None]:
    """Yield the state after the call, or nothing if the call is impossible in this state."""
    if call.outcome == "unknown":
        yield from _states_after_unknown(call, state)
    elif call.outcome == "ok":
        yield from _states_after_success(call, state)
    elif call.outcome == "exists":
        yield from [state] if state is not None else ()
    elif call.kind == "read":
        yield from [None] if state is None else ()
    elif call.outcome == "absent":
        yield from [state] if state is None or state.id != call.id else ()
    elif state is not None and state.matches(call):  # stale
        yield from [state] if not call.expected or state.version != call.expected else ()


def _states_after_success(call: Call, state: State | None) -> Iterator[State | None]:
    if call.kind == "create":
        yield from [State(call.value, call.version, call.id)] if state is None else ()
    elif state is None or not state.matches(call):
        return
    elif call.kind == "remove":
        yield None
    else:
        is_read = call.kind == "read"
        version_matches = _versions_match(state.version, call.version if is_read else call.expected)
        if version_matches and (not is_read or state.value == call.value):
            yield State(call.value, call.version or state.version, call.id)


def _states_after_unknown(call: Call, state: State | None) -> Iterator[State | None]:
    if call.kind == "create":
        yield from [State(call.value, 0, "")] if state is None else ()
    elif call.kind != "read" and state is not None and state.matches(call):
        if call.kind == "remove":
            yield None
        elif _versions_match(state.version, call.expected):
            yield State(call.value, 0, call.id)


def _versions_match(version: int, other: int) -> bool:
    return 0 in {version, other} or version == other


def describe(calls: Iterable[Call]) -> Any:
    """Format calls for an assertion message."""
    return "\n".join(
        f"{call.start_time:.4f} to {call.end_time:.4f} {call.kind} {call.name} {call.value} "
        f"{call.expected or ''} -> {call.outcome} {call.version or ''}"
        for call in sorted(calls, key=lambda call: call.start_time)
    )
