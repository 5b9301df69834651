"""Comparison of objects without their status and metadata."""

from swarmd import api
from swarmd.rules import equality
from tests.support.objects import builders


def test_task_status_and_version_are_ignored():
    original = builders.task(state=api.TaskState.NEW)
    other = api.Task()
    other.CopyFrom(original)
    other.status.state = api.TaskState.RUNNING
    other.meta.version.index += 1
    assert equality.is_same(original, other)
    other.spec.container.image = "other"
    assert not equality.is_same(original, other)


def test_node_status_is_ignored():
    original = builders.node("a", id="n")
    other = builders.node("a", id="n", state=api.NodeStatus.State.DOWN)
    assert equality.is_same(original, other)
    assert not equality.is_same(original, builders.node("b", id="n"))
