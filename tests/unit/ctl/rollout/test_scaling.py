"""The verdict on a service that is scaled while its update is paused."""

import pytest

from swarmd import api
from swarmd.rules.releases.reports import describe_pause
from swarmd.rules.releases.verdicts import Verdict, evaluate, without_slots


def paused(replicas, state="PAUSED"):
    spec = {"annotations": {"name": "web"}, "replicated": {"replicas": replicas}}
    return api.Service(spec=spec, spec_version={"index": 2}, update_status={"state": state})


def task(slot, version, state="RUNNING", desired="RUNNING"):
    return api.Task(
        slot=slot, spec_version={"index": version}, status={"state": state}, desired_state=desired
    )


BROKEN = task(1, 2, "READY", "READY")


@pytest.mark.parametrize(
    ("replicas", "current", "verdict"),
    [
        (3, [BROKEN, task(2, 1)], Verdict.WAITING),
        (3, [BROKEN, task(2, 1), task(3, 1)], Verdict.CONVERGED),
        (3, [BROKEN, task(2, 1), task(3, 1, "FAILED", "SHUTDOWN")], Verdict.FAILED),
        (1, [task(1, 2, "READY", "REMOVE"), task(2, 1)], Verdict.CONVERGED),
        (1, [BROKEN], Verdict.FAILED),
        (0, [], Verdict.CONVERGED),
    ],
)
def test_only_the_replicas_that_the_update_has_not_reached_count(replicas, current, verdict):
    assert verdict is evaluate(*without_slots(paused(replicas), current, {1})).verdict


def test_warning_after_a_rollback_does_not_suggest_another():
    service = paused(2, "ROLLBACK_PAUSED")
    expected = (
        "the rollback of web is still paused: resume it with `swarmctl service update --force web`"
    )
    assert expected == describe_pause(service, service)
