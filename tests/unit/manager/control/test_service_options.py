"""The control API validates service options and applies changes to them."""

from typing import Any

import pytest

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.store import Store
from tests.support.objects import builders
from tests.unit.manager.control.calls import (
    INVALID,
    call_error,
    container,
    create_service,
    put,
    service_change,
    spec,
    update_service,
)
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.control.server import ControlServicer
from workers.manager.orchestrators.new_task import template

INVALID_LABELS = [
    "umask=999",
    "umask=1000",
    "exitcodes=256",
    "exitcodes=0,",
    "port=8080",
    "breaker=never",
    "stopasgroup=maybe",
    "pin=ture",
    "nice=20",
    "nice=1.5",
    "notify-timeout=-1s",
    "runtime-directory=../etc",
    "runtime-directory=/etc",
    "env-file=relative",
    "depends-on=db=up",
    "listen=9000/tcp=127.0.0.l",
    "listen=9000=127.0.0.1",
    "listen=9000/tcp=::1",
    "listen=9000/tcp=localhost",
    "listen=9000/tcp=",
    "listen=90000/tcp=lo",
    "listen=80/tcp=lo,80/tcp=eth0",
    "cron=",
]


def fields(*settings: str, image: str = "host") -> dict[str, Any]:
    labels = dict(f"swarmd.{text}".split("=", 1) for text in settings if text)
    port = {"target_port": 80, "published_port": 80, "publish_mode": "HOST"}
    return {
        "annotations": {"name": "web", "labels": labels},
        "endpoint": {"ports": [port]},
        **container(image=image, args=["true"]),
    }


@pytest.mark.parametrize("setting", INVALID_LABELS)
async def test_invalid_value_is_rejected(control: ControlServicer, setting: str):
    name, _, text = setting.partition("=")
    status, message = await call_error(create_service(control, **fields(setting)))
    assert status == INVALID
    assert message.startswith(f'invalid swarmd.{name} "{text}": ')
    service = await create_service(control, **fields())
    assert (status, message) == await call_error(
        update_service(control, service, **fields(setting))
    )


@pytest.mark.parametrize("setting", INVALID_LABELS)
async def test_stored_invalid_value_does_not_block_updates(
    control: ControlServicer, store: Store, setting: str
):
    await put(store, api.Service(id="old", spec=spec(**fields(setting))))
    service = store.view().services.get("old")
    service = await update_service(control, service, **fields(setting), replicated={"replicas": 3})
    assert (3, 0) == (service.spec.replicated.replicas, service.spec.task.force_update)
    _, message = await call_error(update_service(control, service, **fields(setting, "notify=x")))
    assert message.startswith("invalid swarmd.notify ")


@pytest.mark.parametrize(
    ("image", "before", "after", "replaced"),
    [
        ("host", "", "umask=077", True),
        ("host", "umask=077", "", True),
        ("host", "umask=999", "", True),
        ("host", "", "nice=0", True),
        ("host", "umask=077", "umask=77", False),
        ("host", "", "umask=022", False),
        ("host", "", "pin=true", False),
        ("host", "", "breaker=off", False),
        ("nginx", "", "umask=077", False),
        ("nginx", "", "listen=80/tcp=127.0.0.1", True),
    ],
)
async def test_only_start_time_options_replace_tasks(
    control: ControlServicer, image: str, before: str, after: str, *, store: Store, replaced: bool
):
    await put(store, api.Service(id="old", spec=spec(**fields(before, image=image))))
    service = store.view().services.get("old")
    task = template(service, None, 0)
    service = await update_service(control, service, **fields(after, image=image))
    assert replaced == is_dirty(service, task, None)


@pytest.mark.parametrize("rollback", ["NONE", "PREVIOUS"])
async def test_rollback_replaces_only_updated_tasks(control: ControlServicer, rollback: str):
    first = await create_service(control, **fields())
    second = await update_service(control, first, **fields("umask=077"))
    request = service_change(second, **fields())
    request.rollback = rollback
    third = (await control.UpdateService(request, None)).service
    assert not is_dirty(third, template(first, None, 0), None)
    assert is_dirty(third, template(second, None, 0), None)


async def test_changing_a_scheduled_job_does_not_run_it(control: ControlServicer):
    job = await create_service(control, **fields("cron=@daily"), global_job={})
    job = await update_service(control, job, **fields("cron=@daily", "nice=5"), global_job={})
    assert job.job_status.job_iteration.index == 0


@pytest.mark.parametrize("mode", ["replicated", "global"])
async def test_pinned_task_on_a_down_node_is_not_counted(
    control: ControlServicer, store: Store, mode: str
):
    service = await create_service(control, **fields("pin=true"), **{mode: {}})
    node = builders.node("w1")
    node.status.state = api.NodeStatus.DOWN
    lost = api.Task(
        id="a",
        service_id=service.id,
        node_id=node.id,
        status={"state": "RUNNING", "err": TaskCondition.PINNED.prefix},
    )
    await put(
        store, node, lost, api.Task(id="b", service_id=service.id, status={"state": "RUNNING"})
    )
    request = api.ListServiceStatusesRequest(services=[service.id])
    assert (await control.ListServiceStatuses(request, None)).statuses[0].running_tasks == 1
