"""The rows in which `swarmd status` lists what is not working."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.rules.replicas.state import State
from swarmd.rules.scheduling.node_problems import clean


@dataclass(frozen=True, slots=True, order=True)
class Absence:
    """A row. The slot is 0 for a global service or a whole service."""

    service: str
    slot: int
    state: State
    reason: str


def not_working(states: Iterable[ServiceState]) -> list[Absence]:
    return sorted(row for service in states for row, _ in _rows(service))


def not_running(states: Iterable[ServiceState]) -> list[Absence]:
    """Return the released form, which omits schedules and running tasks, and has fewer states."""
    renamed = {
        State.FAILING: State.BACKOFF,
        State.SCHEDULED: State.BACKOFF,
        State.UNREACHABLE: State.PENDING,
    }
    return sorted(
        replace(row, state=renamed.get(row.state, row.state))
        for service in states
        for row, is_serving in _rows(service)
        if row.state is State.STOPPED or not (is_serving or service.has_schedule)
    )


def _rows(service: ServiceState) -> Iterator[tuple[Absence, bool]]:
    """Yield each row, and whether it is about something that is running nevertheless."""
    name, state = service.name, _parse(service.state)
    if state is State.STOPPED:
        if service.reason:
            yield Absence(name, 0, state, service.reason), False
        return
    is_about_service = service.has_problem and not (service.desired or service.replicas)
    is_about_run = service.has_schedule and state is State.FAILED
    if is_about_service or is_about_run or state in (State.OVERDUE, State.PAUSED):
        yield Absence(name, 0, state, clean(service.reason)), state is State.PAUSED
    if state is not State.OVERDUE:
        for item in service.replicas:
            if item.state != State.RUNNING:
                yield (
                    Absence(name, item.slot, _parse(item.state), clean(item.reason)),
                    item.is_serving,
                )


def _parse(text: str) -> State:
    """Return the state, which a newer manager may have added."""
    try:
        return State(text)
    except ValueError:
        return State.WAITING
