"""Tests for expanding templates in a task's spec."""

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.templates import expand_spec

SERVICE = builders.service("web", labels={"zone": "a", "rack": "b"})
NODE = builders.node("host-1", id="n1")


def expand(**fields) -> api.ContainerSpec:
    task = builders.task(SERVICE, slot=3, node_id="n1")
    task.spec.container.CopyFrom(builders.container(**fields))
    before = task.SerializeToString(deterministic=True)
    expanded = expand_spec(task, NODE)
    assert before == task.SerializeToString(deterministic=True), "the task must not be modified"
    return expanded


def test_task_and_node_fields_are_available():
    template = "A={{.Service.Name}}.{{.Task.Slot}}@{{.Node.Hostname}}"
    assert ["A=web.3@host-1"] == expand(env=[template]).env


def test_variables_range_and_with_are_supported():
    template = "A={{$s := `,`}}{{range $k, $v := .Service.Labels}}{{$k}}={{$v}}{{$s}}{{end}}"
    assert ["A=rack=b,zone=a,"] == expand(env=[template]).env
    assert ["A=a"] == expand(env=["A={{with .Service.Labels}}{{.zone}}{{end}}"]).env


def test_command_is_expanded_only_for_host_processes():
    assert ["run", "3"] == expand(command=["run", "{{.Task.Slot}}"]).command
    assert ["{{.Task.Slot}}"] == expand(image="nginx", command=["{{.Task.Slot}}"]).command


def test_invalid_template_error_names_the_field():
    with pytest.raises(RejectedError) as caught:
        expand(env=["A={{.Nope}}"])
    assert str(caught.value).startswith('expanding env failed: expanding env "A": ')
