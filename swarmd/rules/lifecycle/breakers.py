"""Helpers for the circuit breaker that suspends restarts of a failing service."""

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.rules.display import errors
from swarmd.rules.display.words import counted

State = Breaker.State


def is_open(breaker: Breaker | None) -> bool:
    """Return whether the circuit breaker is open or probing."""
    return breaker is not None and breaker.state != State.CLOSED


def suspends(breaker: Breaker | None, service: api.Service) -> bool:
    """Return whether the circuit breaker prevents the service's tasks from starting.

    It never applies during an update or rollback, which has its own failure action.
    """
    return (
        breaker is not None
        and breaker.state != State.CLOSED
        and breaker.spec_version == service.spec_version.index
        and not services.update_in_progress(service)
    )


def cause(breaker: Breaker) -> str:
    """Describe the failures that opened the circuit breaker."""
    tasks = counted(breaker.failures, "task")
    spread = f"{counted(breaker.slots, 'slot')} on {counted(breaker.nodes, 'node')}"
    return f"{tasks} in {spread} failed in the same way ({breaker.reason})"


def summary(breaker: Breaker) -> str:
    """Describe the cause for a person. `cause` is also part of machine-readable output."""
    reason = errors.describe(breaker.reason)
    return f"failed {counted(breaker.failures, 'time')} in the same way ({reason})"


def describe(breaker: Breaker | None, now: float) -> str:
    """Return a status line for the circuit breaker, or "" if it is closed."""
    if breaker is None or breaker.state == State.CLOSED:
        return ""
    if breaker.state == State.PROBING:
        return f"held: {cause(breaker)}; trying one task, {breaker.probe_task_id}"
    seconds = max(0.0, times.seconds(breaker.next_at) - now)
    return f"held: {cause(breaker)}; next try in {seconds:.0f} s"
