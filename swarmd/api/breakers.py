"""Questions about a breaker: does it hold its service, and how is that said?"""

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.words import counted

State = Breaker.State


def is_open(breaker: Breaker | None) -> bool:
    """Whether it holds a service, a probe or not."""
    return breaker is not None and breaker.state != State.CLOSED


def suspends(breaker: Breaker | None, service: api.Service) -> bool:
    """Whether no task of the service, as it is now, is to start.

    It never holds what an update or a rollback makes: that has its own failure action.
    """
    return (
        breaker is not None
        and breaker.state != State.CLOSED
        and breaker.spec_version == service.spec_version.index
        and not services.update_under_way(service)
    )


def cause(breaker: Breaker) -> str:
    """Why it was opened."""
    places = f"{counted(breaker.slots, 'slot')} on {counted(breaker.nodes, 'node')}"
    return f"{counted(breaker.failures, 'task')} in {places} ended alike ({breaker.reason})"


def describe(breaker: Breaker | None, now: float) -> str:
    """What to tell of it beside its service; nothing where it holds none."""
    if breaker is None or breaker.state == State.CLOSED:
        return ""
    if breaker.state == State.PROBING:
        return f"held: {cause(breaker)}; trying one task, {breaker.probe_task_id}"
    seconds = max(0.0, times.seconds(breaker.next_at) - now)
    return f"held: {cause(breaker)}; next try in {seconds:.0f} s"
