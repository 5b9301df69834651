"""A builder for at-most-one tasks."""

from swarmd import api
from tests.support.objects import builders

State = api.TaskState


def leased_task(seconds=30, state=State.READY, grace=10):
    task = builders.task(state=state)
    task.spec.container.stop_grace_period.FromSeconds(grace)
    task.service_annotations.labels["swarmd.node-loss"] = "at-most-one"
    task.service_annotations.labels["swarmd.node-loss.lease"] = f"{seconds}s"
    return task
