"""Tests for the task handlers."""

from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status
from swarmd.store import Store
from tests.support.objects import builders
from tests.unit.manager.control.calls import INVALID_ARGUMENT, call_error, put, stored_service
from workers.manager.control.server import ControlServicer

State = api.TaskState


async def test_get_and_remove_require_existing_id(control: ControlServicer, store: Store) -> None:
    task = builders.task()
    await put(store, task)
    assert task == (await control.GetTask(api.GetTaskRequest(task_id=task.id), None)).task
    await control.RemoveTask(api.RemoveTaskRequest(task_id=task.id), None)
    for method, request in (
        (control.GetTask, api.GetTaskRequest),
        (control.RemoveTask, api.RemoveTaskRequest),
    ):
        assert INVALID_ARGUMENT == await call_error(method(request(), None))
        error = await call_error(method(request(task_id=task.id), None))
        assert (Status.NOT_FOUND, f"task {task.id} not found") == error


@pytest.fixture
async def tasks(store: Store) -> dict[str, api.Task]:
    """Store a current and an outdated task of a service, and two tasks of a removed service."""
    service = await stored_service(store, name="web", labels={"tier": "1"})
    first = builders.task(service, node_id="n1", desired_state=State.SHUTDOWN)
    old = {"spec": {"container": {"image": "old"}}, "spec_version": {"index": 0}}
    second = builders.task(service, slot=2, **old)
    other = builders.task(
        slot=0,
        node_id="n2",
        spec={"generic": {"kind": "Kind"}},
        service_annotations={"name": "gone"},
        service_id="gone",
    )
    named = builders.task(annotations={"name": "Given"}, service_id="gone")
    await put(store, first, second, other, named)
    return {"one": first, "two": second, "other": other, "given": named}


async def list_names(
    control: ControlServicer, tasks: dict[str, api.Task], **filters: Any
) -> list[str]:
    response = await control.ListTasks(api.ListTasksRequest(filters=filters), None)
    names = {task.id: name for name, task in tasks.items()}
    return sorted(names[task.id] for task in response.tasks)


async def test_list_without_filters(control: ControlServicer, tasks: dict[str, api.Task]) -> None:
    assert ["given", "one", "other", "two"] == await list_names(control, tasks)


async def test_filter_by_name_and_id(control: ControlServicer, tasks: dict[str, api.Task]) -> None:
    second, other = tasks["two"], tasks["other"]
    assert ["two"] == await list_names(control, tasks, names=[f"web.2.{second.id}"])
    assert ["other"] == await list_names(control, tasks, names=[f"gone.n2.{other.id}"])
    assert ["given"] == await list_names(control, tasks, names=["Given"])
    assert [] == await list_names(control, tasks, names=["given"])
    assert ["one", "two"] == await list_names(control, tasks, name_prefixes=["web."])
    assert ["two"] == await list_names(control, tasks, id_prefixes=[second.id[:20]])


async def test_filter_by_service_node_runtime_state_and_label(
    control: ControlServicer, tasks: dict[str, api.Task]
) -> None:
    web = tasks["one"].service_id
    assert ["one", "two"] == await list_names(control, tasks, service_ids=[web])
    assert ["one", "other"] == await list_names(control, tasks, node_ids=["n1", "n2"])
    assert ["one"] == await list_names(control, tasks, service_ids=[web], node_ids=["n1", "n2"])
    assert ["other"] == await list_names(control, tasks, runtimes=["kind"])
    assert ["one"] == await list_names(control, tasks, desired_states=[State.SHUTDOWN])
    assert ["one", "two"] == await list_names(control, tasks, labels={"tier": ""})


async def test_filter_by_up_to_date(control: ControlServicer, tasks: dict[str, api.Task]) -> None:
    assert ["one"] == await list_names(control, tasks, up_to_date=True)
