"""Updates that fail or pause, and edits of their services."""

import pytest

from swarmd import api
from tests.unit.manager.common.history.releases import spec, version_of
from tests.unit.manager.control_plane import State

every_kind = pytest.mark.parametrize(
    "kind",
    [
        {"replicas": 3},
        {"replicas": None},
        {"replicas": 3, "image": "app"},
        {"replicas": None, "image": "app"},
    ],
    ids=str,
)


def fail_version_2(task):
    return State.FAILED if version_of(task.spec) == 2 else State.RUNNING


Update = api.UpdateStatus.UpdateState
SLOW = api.UpdateConfig(parallelism=1, delay={"seconds": 2})
EDITS = {
    "nothing": lambda new: None,
    "scale up": lambda new: setattr(new.replicated, "replicas", 5),
    "label": lambda new: new.annotations.labels.update(team="a"),
    "update config": lambda new: new.update.CopyFrom(SLOW),
    "constraint": lambda new: new.task.placement.constraints.append("node.hostname!=other"),
    "credentials": lambda new: setattr(new.task.container.pull_options, "registry_auth", "new"),
}


async def edit(plane, change):
    new = api.ServiceSpec()
    new.CopyFrom(plane.service().spec)
    change(new)
    await plane.apply(new)


async def pause(plane, **kind):
    await plane.apply(spec(**kind))
    plane.behaviour = fail_version_2
    await plane.apply(spec(version=2, **kind))
    await plane.wait(10)
    assert Update.PAUSED == plane.service().update_status.state


def running_ids(plane):
    return {task.id for task in plane.running(plane.service())}
