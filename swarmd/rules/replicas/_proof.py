"""The only definition of "this release has worked". It is not part of the Python API."""

from collections.abc import Iterable

from swarmd.api import tasks
from swarmd.rules.replicas import failures, releases
from swarmd.rules.replicas.state import WORKING, Replica, State


def seconds_to_proof(replicas: Iterable[Replica], period: float) -> float | None:
    """Return how soon every replica will have run its service's release for `period` seconds.

    Return None if that takes more than time. A replica that has exited as intended, or that
    recycles itself, needs no period. A stopped one shows nothing, so another has to.
    """
    waits = []
    for replica in replicas:
        if replica.state is State.STOPPED:
            continue
        facts, task = replica.slot.facts, replica.task
        recycles = replica.recycles and not failures.has_failed(replica.slot.history[-2])
        is_working = replica.state in WORKING or recycles
        if facts.now is None or not is_working or releases.is_outdated(task, facts.service):
            return None
        uptime = abs(facts.now - tasks.since(task))  # the clock may have been set back
        needs_period = replica.is_serving and not recycles
        waits.append(max(0.0, period - uptime) if needs_period else 0.0)
    return max(waits, default=None)


def has_worked(replicas: Iterable[Replica], period: float) -> bool:
    return seconds_to_proof(replicas, period) == 0
