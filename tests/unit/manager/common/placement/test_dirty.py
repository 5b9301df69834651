"""Which spec changes require a task to be replaced."""

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import new_task

State = api.TaskState


@pytest.fixture
def node():
    return builders.node(labels={"zone": "a"})


def apply_edit(edit, state=State.RUNNING):
    """Return the edited service and a task created before the edit."""
    service = builders.service()
    task = new_task.from_template(new_task.template(service, None, 0), "id", slot=1)
    task.status.state = state
    service.spec_version.index += 1
    edit(service.spec)
    return service, task


def test_same_spec_version_is_always_clean(node):
    service, task = apply_edit(lambda spec: setattr(spec.task.container, "image", "new"))
    service.spec_version.CopyFrom(task.spec_version)
    assert not is_dirty(service, task, node)


def test_service_label_change_is_clean(node):
    assert not is_dirty(*apply_edit(lambda spec: spec.annotations.labels.update(a="b")), node)


@pytest.mark.parametrize(
    "edit",
    [
        lambda spec: setattr(spec.task.container, "image", "new"),
        lambda spec: setattr(spec.task, "force_update", 1),
        lambda spec: setattr(spec.task.restart, "max_attempts", 1),
        lambda spec: setattr(spec.task.log_driver, "name", "syslog"),
        lambda spec: setattr(spec.endpoint, "mode", api.EndpointSpec.ResolutionMode.DNSRR),
        lambda spec: spec.task.placement.constraints.append("node.labels.zone==b"),
    ],
    ids=["image", "force", "restart", "log driver", "endpoint mode", "unmet constraint"],
)
def test_changes_that_make_task_dirty(edit, node):
    assert is_dirty(*apply_edit(edit), node)


@pytest.mark.parametrize(
    "edit",
    [
        lambda spec: spec.task.placement.constraints.append("node.labels.zone==a"),
        lambda spec: setattr(spec.task.placement, "max_replicas", 2),
        lambda spec: spec.task.placement.platforms.add(os="linux"),
        lambda spec: spec.task.placement.preferences.add(),
        lambda spec: setattr(spec.task.container.pull_options, "registry_auth", "secret"),
    ],
    ids=["met constraint", "max replicas", "platforms", "preferences", "registry auth"],
)
def test_changes_that_keep_task_clean(edit, node):
    assert not is_dirty(*apply_edit(edit), node)


def test_constraint_change_makes_unassigned_task_dirty():
    edit = apply_edit(lambda spec: spec.task.placement.constraints.append("node.labels.zone==a"))
    assert is_dirty(*edit, None)


def test_pull_options_matter_before_image_is_pulled(node):
    service, task = apply_edit(
        lambda spec: setattr(spec.task.container.pull_options, "registry_auth", "secret"),
        State.PREPARING,
    )
    assert is_dirty(service, task, node)
