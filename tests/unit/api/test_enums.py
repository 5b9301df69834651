"""Enum values that only newer peers know."""

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.ctl.views.rows import format_task_ports


def test_unknown_value_is_shown_as_a_number():
    assert "RUNNING" == enum_name(api.TaskState, api.TaskState.RUNNING)
    assert "77" == enum_name(api.TaskState, 77)


def test_port_with_unknown_protocol_is_listed():
    port = api.PortConfig(published_port=1, target_port=2)
    port.protocol = 77  # type: ignore[assignment]
    task = api.Task()
    task.status.port_status.ports.append(port)
    assert "*:1->2/77" == format_task_ports(task)
