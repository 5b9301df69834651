"""Tests for UpdateService."""

from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status
from swarmd.store import Store
from tests.fakes.clock import START, FakeClock
from tests.support.objects import builders
from tests.unit.manager.control.calls import (
    INVALID,
    INVALID_ARGUMENT,
    call_error,
    container,
    create_service,
    put,
    service_change,
    spec,
    stored_service,
    update_service,
)
from workers.manager.control.server import ControlServicer


async def roll_back(control: ControlServicer, service: api.Service) -> api.Service:
    request = service_change(service)
    request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
    return (await control.UpdateService(request, None)).service


def image(name: str) -> dict[str, Any]:
    return container(image=name)


async def test_update_requires_id_version_and_spec(control: ControlServicer) -> None:
    service = await create_service(control)
    for field in ("service_id", "service_version", "spec"):
        request = service_change(service)
        request.ClearField(field)
        assert INVALID_ARGUMENT == await call_error(control.UpdateService(request, None))


async def test_update_requires_existing_id(control: ControlServicer) -> None:
    request = api.UpdateServiceRequest(service_id="no", service_version={}, spec=spec())
    error = await call_error(control.UpdateService(request, None))
    assert (Status.NOT_FOUND, "service no not found") == error


@pytest.mark.parametrize("version", [0, 1, 10**9])
async def test_update_rejects_wrong_version(control: ControlServicer, version: int) -> None:
    request = service_change(await create_service(control))
    request.service_version.index = version
    error = await call_error(control.UpdateService(request, None))
    assert (Status.UNKNOWN, "update out of sequence") == error


async def test_update_keeps_previous_spec(control: ControlServicer) -> None:
    first = await create_service(control)
    second = await update_service(control, first, **image("img:2"))
    third = await update_service(control, second, **image("img:3"))
    assert "img:3" == third.spec.task.container.image
    assert "img:2" == third.previous_spec.task.container.image
    assert first.meta.version == second.spec_version
    assert first.spec_version == second.previous_spec_version
    assert second.spec_version == third.previous_spec_version
    assert third.meta.version.index > second.meta.version.index


async def test_update_clears_update_status(control: ControlServicer, store: Store) -> None:
    status = {"state": "COMPLETED"}
    service = await stored_service(store, name="web", update_status=status)
    assert not (await update_service(control, service)).HasField("update_status")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": "other"}, "renaming services is not supported"),
        ({"global": {}}, "service mode change is not allowed"),
        ({"replicated_job": {}}, "service mode change is not allowed"),
        ({"name": "other", "global": {}}, "service mode change is not allowed"),
        (
            {"networks": [{"target": "n"}]},
            "networks must be migrated to TaskSpec before being changed",
        ),
    ],
)
async def test_some_fields_cannot_be_changed(
    control: ControlServicer, fields: dict[str, Any], message: str
) -> None:
    service = await create_service(control)
    error = await call_error(update_service(control, service, **fields))
    assert (Status.UNIMPLEMENTED, message) == error


REPLICAS = "replicas exceed the maximum of 100000 per service"


async def test_task_count_is_limited(control: ControlServicer) -> None:
    def replicas(count: int) -> dict[str, Any]:
        return {"replicated": {"replicas": count}}

    error = await call_error(create_service(control, **replicas(1_000_000)))
    assert (Status.INVALID_ARGUMENT, f"1000000 {REPLICAS}") == error
    service = await create_service(control, **replicas(100_000))
    error = await call_error(update_service(control, service, **replicas(100_001)))
    assert (Status.INVALID_ARGUMENT, f"100001 {REPLICAS}") == error
    job = {"replicated_job": {"max_concurrent": 1, "total_completions": 20_000_000}}
    _, message = await call_error(create_service(control, name="batch", **job))
    assert message.startswith("20000000 completions exceed the maximum")


async def test_stored_service_above_task_limit_can_be_updated(
    control: ControlServicer, store: Store
) -> None:
    typo = await stored_service(
        store, name="typo", spec=spec("typo", replicated={"replicas": 10**6})
    )
    labelled = await update_service(control, typo, replicated={"replicas": 10**6}, **image("img:2"))
    assert (
        3
        == (
            await update_service(control, labelled, replicated={"replicas": 3})
        ).spec.replicated.replicas
    )


async def test_service_near_size_limit_can_be_updated(control: ControlServicer) -> None:
    def large(size: int, count: int) -> dict[str, Any]:
        return {"replicated": {"replicas": count}, **container(image="i", env=["A=" + "x" * size])}

    status, message = await call_error(create_service(control, **large(800_000, 1)))
    assert Status.RESOURCE_EXHAUSTED == status
    assert "is too large: the maximum is 778240" in message
    service = await create_service(control, **large(770_000, 1))
    scaled = await update_service(control, service, **large(770_000, 2))
    assert 1 == scaled.previous_spec.replicated.replicas


async def test_stored_oversized_service_can_be_scaled(
    control: ControlServicer, store: Store
) -> None:
    env = container(image="i", env=["A=" + "x" * 1_400_000])
    service = await stored_service(store, name="web", spec=spec("web", **env))
    scaled = await update_service(control, service, replicated={"replicas": 0}, **env)
    assert not scaled.HasField("previous_spec")


async def test_invalid_host_process_is_rejected(control: ControlServicer, store: Store) -> None:
    error = await call_error(create_service(control, **container(image="host")))
    assert (Status.INVALID_ARGUMENT, "command: a host process needs a command or args") == error
    assert [] == list(store.view().services.find())


async def test_stored_invalid_host_process_can_be_scaled_and_fixed(
    control: ControlServicer, store: Store
) -> None:
    invalid, valid = (
        container(image="host", args=["x"], dir=directory) for directory in (".", "/")
    )
    service = await stored_service(store, name="web", spec=spec("web", **invalid))
    scaled = await update_service(control, service, replicated={"replicas": 0}, **invalid)
    fixed = await update_service(control, scaled, **valid)
    error = await call_error(update_service(control, fixed, **invalid))
    assert (Status.INVALID_ARGUMENT, "dir: . is not an absolute path") == error


async def test_networks_can_migrate_to_task_spec(control: ControlServicer) -> None:
    service = await create_service(control, networks=[{"target": "n"}])
    task = {"container": {"image": "i"}, "networks": [{"target": "n"}]}
    assert "n" == (await update_service(control, service, task=task)).spec.task.networks[0].target


async def test_ports_do_not_conflict_with_same_service(
    control: ControlServicer, store: Store
) -> None:
    await put(store, builders.network("ingress", spec={"ingress": True}))
    port = {"published_port": 80}
    service = await create_service(control, endpoint={"ports": [port]})
    more = {"ports": [port, {"published_port": 81}]}
    assert 2 == len((await update_service(control, service, endpoint=more)).spec.endpoint.ports)


async def test_rollback_swaps_specs(control: ControlServicer) -> None:
    first = await create_service(control)
    second = await update_service(control, first, **image("img:2"))
    rolled_back = await roll_back(control, second)
    assert (first.spec, first.spec_version) == (rolled_back.spec, rolled_back.spec_version)
    assert (second.spec, second.spec_version) == (
        rolled_back.previous_spec,
        rolled_back.previous_spec_version,
    )
    assert api.UpdateStatus.UpdateState.ROLLBACK_STARTED == rolled_back.update_status.state
    assert "manually requested rollback" == rolled_back.update_status.message
    assert START == rolled_back.update_status.started_at.seconds
    restored = await roll_back(control, rolled_back)
    assert (second.spec, first.spec) == (restored.spec, restored.previous_spec)


async def test_rollback_requires_previous_spec(control: ControlServicer) -> None:
    service = await create_service(control)
    message = f"service {service.id} does not have a previous spec"
    error = await call_error(roll_back(control, service))
    assert (Status.FAILED_PRECONDITION, message) == error


async def test_rollback_validates_unused_request_spec(
    control: ControlServicer,
) -> None:
    request = service_change(
        await update_service(control, await create_service(control)), **image("")
    )
    request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
    error = await call_error(control.UpdateService(request, None))
    assert (INVALID, "ContainerSpec: image reference must be provided") == error


async def test_job_update_starts_new_iteration(control: ControlServicer, clock: FakeClock) -> None:
    job = await create_service(control, global_job={})
    clock.advance(seconds=60)
    for iteration in (1, 2):
        job = await update_service(control, job, global_job={})
        assert iteration == job.job_status.job_iteration.index
    assert START + 60 == job.job_status.last_execution.seconds
