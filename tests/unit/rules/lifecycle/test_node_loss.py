"""The lease durations and delays that managers and agents must agree on."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.settings import kinds
from tests.support.objects import builders

AT_MOST_ONE = {"swarmd.node-loss": "at-most-one"}


@pytest.mark.parametrize(
    ("labels", "seconds", "guaranteed"),
    [
        ({}, 0, 0),
        ({"swarmd.node-loss": "never", "swarmd.node-loss.lease": "2m"}, 0, 0),
        (AT_MOST_ONE, 60, 30),
        (AT_MOST_ONE | {"swarmd.node-loss.lease": "2m"}, 120, 120),
    ],
)
def test_lease_duration(labels, seconds, guaranteed):
    service = builders.service(labels=labels)
    task = builders.task(service)
    assert (seconds, guaranteed) == (
        node_loss.lease_seconds(task),
        node_loss.min_lease_seconds(task),
    )
    assert bool(seconds) == node_loss.is_at_most_one(service.spec)


@pytest.mark.parametrize(("text", "expected"), [("0s", 0), ("1m", 60), ("", None), ("x", None)])
def test_only_a_valid_delay_is_explicit(text, expected):
    service = builders.service(labels={"swarmd.node-loss.delay": text})
    assert expected == node_loss.explicit_delay(service.spec)


@pytest.mark.parametrize(("replicas", "expected"), [(3, "db.2"), (None, "db.a")])
def test_each_replica_has_its_own_lease(replicas, expected):
    service = builders.service("db", replicas=replicas)
    assert expected == node_loss.lease_id(service, builders.task(service, slot=2, node_id="a"))


@pytest.mark.parametrize(
    ("labels", "state", "agent", "expected"),
    [
        ({}, "RUNNING", "current", True),
        (AT_MOST_ONE, "RUNNING", "current", False),
        (AT_MOST_ONE, "RUNNING", "older", True),
        ({}, "FAILED", "current", False),
        ({}, "RUNNING", None, False),
    ],
)
def test_task_runs_without_a_lease_unless_its_agent_enforces_one(labels, state, agent, expected):
    node = agent and builders.node()
    if agent == "current":
        kinds.describe(node.description)
    task = builders.task(builders.service(labels=labels), state=api.TaskState.Value(state))
    assert expected == node_loss.runs_without_lease(task, node)


@pytest.mark.parametrize(("now", "left"), [(1000, "30s"), (1020, "10s"), (2000, "0s"), (0, "30s")])
def test_pause_is_described_with_its_remaining_time(now, left):
    pause = Pause(node_ids=["a", "b"], total_nodes=3, timeout_seconds=30)
    pause.meta.created_at.CopyFrom(times.timestamp(1000))
    expected = f"rescheduling is paused for up to {left} because 2 of 3 nodes were lost at once"
    assert expected == node_loss.describe_pause(pause, now)
