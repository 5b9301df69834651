"""Tests for the service handlers."""

from typing import Any

import pytest

from swarmd import api
from swarmd.api import conditions
from swarmd.errors import Status
from swarmd.store import Store
from tests.fakes.clock import START
from tests.support.objects import builders
from tests.unit.manager.control.calls import (
    INVALID,
    INVALID_ARGUMENT,
    call_error,
    container,
    create_service,
    names,
    put,
    spec,
    stored_service,
    update_service,
)
from workers.manager.control.server import ControlServicer

State = api.TaskState


# create


async def test_create_service(control: ControlServicer, store: Store) -> None:
    service = await create_service(control, name="web")
    assert spec(name="web") == service.spec
    assert service == store.view().services.get(service.id)
    assert 25 == len(service.id)
    assert service.HasField("spec_version")
    assert 0 == service.spec_version.index
    assert START == service.meta.created_at.seconds
    assert not service.HasField("job_status")


async def test_job_starts_at_iteration_zero(control: ControlServicer) -> None:
    job = await create_service(control, replicated_job={"max_concurrent": 1})
    assert 0 == job.job_status.job_iteration.index
    assert START == job.job_status.last_execution.seconds


@pytest.mark.parametrize(
    ("dependency", "reason"),
    [
        ("cache", "service cache not found"),
        ("web", "dependency cycle: web -> web"),
    ],
)
async def test_invalid_dependency_is_rejected(
    control: ControlServicer, dependency: str, reason: str
) -> None:
    await create_service(control, name="db")
    web = spec(name="web")
    web.annotations.labels["swarmd.depends-on"] = dependency
    error = await call_error(control.CreateService(api.CreateServiceRequest(spec=web), None))
    assert (Status.INVALID_ARGUMENT, f"swarmd.depends-on: {reason}") == error


async def test_create_requires_spec(control: ControlServicer) -> None:
    assert INVALID_ARGUMENT == await call_error(
        control.CreateService(api.CreateServiceRequest(), None)
    )


async def test_name_conflicts_ignore_case(control: ControlServicer) -> None:
    await create_service(control, name="web")
    message = "name conflicts with an existing object: service WEB already exists"
    assert (Status.ALREADY_EXISTS, message) == await call_error(create_service(control, name="WEB"))


async def test_name_can_be_reused_after_removal(control: ControlServicer) -> None:
    service = await create_service(control, name="web")
    await control.RemoveService(api.RemoveServiceRequest(service_id=service.id), None)
    assert "web" == (await create_service(control, name="web")).spec.annotations.name


@pytest.mark.parametrize("kind", ["secret", "config"])
async def test_references_must_exist(control: ControlServicer, store: Store, kind: str) -> None:
    existing = getattr(builders, kind)("existing")
    await put(store, existing)

    def create_with(*references: tuple[str, str]) -> Any:
        refs = [
            {f"{kind}_id": object_id, f"{kind}_name": name, "file": {"name": name}}
            for object_id, name in references
        ]
        return create_service(control, **container(**{f"{kind}s": refs}))

    missing = INVALID, f"{kind} not found: gone"
    assert missing == await call_error(create_with((existing.id, "existing"), ("x", "gone")))
    assert (INVALID, f"{kind}s not found: a, b") == await call_error(
        create_with(("x", "a"), ("y", "b"))
    )
    assert (INVALID, f"{kind} not found: other") == await call_error(
        create_with((existing.id, "other"))
    )
    assert (await create_with((existing.id, "existing"))).id


async def test_published_port_conflicts(control: ControlServicer, store: Store) -> None:
    await put(store, builders.network("ingress", spec={"ingress": True}))

    def publish(name: str, number: int, mode: str, protocol: str = "TCP") -> Any:
        port = {"published_port": number, "publish_mode": mode, "protocol": protocol}
        return create_service(control, name=name, endpoint={"ports": [port]})

    on_host = await publish("h", 80, "HOST")
    in_mesh = await publish("i", 81, "INGRESS")
    used = "port '{}' is already in use by service '{}' ({}) as {}"
    conflict = INVALID, used.format(80, "h", on_host.id, "a host-published port")
    assert conflict == await call_error(publish("x", 80, "INGRESS"))
    conflict = INVALID, used.format(81, "i", in_mesh.id, "an ingress port")
    assert conflict == await call_error(publish("x", 81, "HOST"))
    assert conflict == await call_error(publish("x", 81, "INGRESS"))
    assert (await publish("same-host-port", 80, "HOST")).id
    assert (await publish("other-protocol", 81, "INGRESS", "UDP")).id
    assert (await publish("any-port", 0, "INGRESS")).id


def _with_dynamic_port(tx, service_id):
    service = tx.services.copy(service_id)
    service.spec.endpoint.ports.add(target_port=80)
    return tx.services.update(service)


async def test_allocated_port_conflicts(control: ControlServicer, store: Store) -> None:
    port = api.PortConfig(published_port=30000, publish_mode="INGRESS")
    other = await stored_service(store, name="other", endpoint={"ports": [port]})
    other = await store.update(lambda tx: _with_dynamic_port(tx, other.id))
    message = f"port '30000' is already in use by service 'other' ({other.id}) as an ingress port"
    call = create_service(control, endpoint={"ports": [port]})
    assert (INVALID, message) == await call_error(call)


async def test_routing_mesh_requires_ingress_network(control: ControlServicer) -> None:
    call = create_service(control, endpoint={"ports": [{"target_port": 80}]})
    message = "service needs ingress network, but no ingress network is present"
    assert (Status.FAILED_PRECONDITION, message) == await call_error(call)


async def test_attachment_to_ingress_network_is_rejected(
    control: ControlServicer, store: Store
) -> None:
    ingress = builders.network("mesh", spec={"annotations": {"name": "mesh"}, "ingress": True})
    await put(store, ingress)
    task = {"container": {"image": "i"}, "networks": [{"target": ingress.id}]}
    message = 'Service cannot be explicitly attached to the ingress network "mesh"'
    assert (INVALID, message) == await call_error(create_service(control, task=task))


# get


async def test_get_requires_existing_id(control: ControlServicer) -> None:
    service = await create_service(control, name="web")

    def get(service_id: str) -> Any:
        return control.GetService(api.GetServiceRequest(service_id=service_id), None)

    assert service == (await get(service.id)).service
    assert INVALID_ARGUMENT == await call_error(get(""))
    assert (Status.NOT_FOUND, "service web not found") == await call_error(get("web"))


async def test_inserted_defaults_are_not_stored(control: ControlServicer, store: Store) -> None:
    service = await create_service(control)
    request = api.GetServiceRequest(service_id=service.id, insert_defaults=True)
    fetched = (await control.GetService(request, None)).service
    assert 5 == fetched.spec.task.restart.delay.seconds
    assert 10 == fetched.spec.task.container.stop_grace_period.seconds
    assert service == store.view().services.get(service.id)


# remove


async def test_remove_requires_existing_id(control: ControlServicer) -> None:
    def remove(service_id: str) -> Any:
        return control.RemoveService(api.RemoveServiceRequest(service_id=service_id), None)

    assert INVALID_ARGUMENT == await call_error(remove(""))
    assert (Status.NOT_FOUND, "service no not found") == await call_error(remove("no"))


# list


async def list_names(control: ControlServicer, **filters: Any) -> list[str]:
    request = api.ListServicesRequest(filters=filters)
    return names((await control.ListServices(request, None)).services)


async def test_list_without_filters(control: ControlServicer) -> None:
    for name in ("a", "b"):
        await create_service(control, name=name)
    response = await control.ListServices(api.ListServicesRequest(), None)
    assert ["a", "b"] == names(response.services)


async def test_list_requires_all_filters_to_match(control: ControlServicer) -> None:
    labels = {"tier": "1", "k": "x"}
    web = await create_service(control, annotations={"name": "web", "labels": labels})
    await create_service(control, annotations={"name": "db", "labels": {"tier": "2"}})
    generic = {"kind": "Kind", "payload": {"type_url": "t", "value": b"v"}}
    await create_service(control, name="gen", task={"generic": generic})
    assert ["db", "web"] == await list_names(control, names=["web", "db", "no"])
    assert [] == await list_names(control, names=["WEB"])
    assert ["gen", "web"] == await list_names(control, name_prefixes=["w", "g"])
    assert [] == await list_names(control, name_prefixes=["W"])
    assert ["web"] == await list_names(control, id_prefixes=[web.id[:20]])
    assert [] == await list_names(control, id_prefixes=["~"])
    assert ["web"] == await list_names(control, labels={"tier": "1"})
    assert ["db", "web"] == await list_names(control, labels={"tier": ""})
    assert [] == await list_names(control, labels={"tier": "1", "k": "y"})
    assert [] == await list_names(control, names=["db"], id_prefixes=[web.id])
    assert ["db", "web"] == await list_names(control, runtimes=["container"])
    assert ["gen"] == await list_names(control, runtimes=["kind"])
    assert [] == await list_names(control, runtimes=["Kind"])


# statuses


async def statuses(control: ControlServicer, *service_ids: str) -> list[tuple[int, int, int]]:
    """Return the desired, running and completed task counts of each service."""
    request = api.ListServiceStatusesRequest(services=service_ids)
    response = await control.ListServiceStatuses(request, None)
    assert list(service_ids) == [status.service_id for status in response.statuses]
    return [(s.desired_tasks, s.running_tasks, s.completed_tasks) for s in response.statuses]


async def test_replicated_service_status(control: ControlServicer, store: Store) -> None:
    service = await stored_service(store, replicas=3)
    running = [builders.task(service, state=State.RUNNING) for _ in range(2)]
    await put(store, *running, builders.task(service, state=State.FAILED))
    assert [(3, 2, 0)] == await statuses(control, service.id)


async def test_global_service_status(control: ControlServicer, store: Store) -> None:
    service = await stored_service(store, replicas=None)
    await put(
        store,
        builders.task(service, state=State.RUNNING),
        builders.task(service, state=State.PENDING),
        builders.task(service, state=State.RUNNING, desired_state=State.SHUTDOWN),
    )
    assert [(2, 1, 0)] == await statuses(control, service.id)


@pytest.mark.parametrize("replicas", [4, None])
async def test_impaired_tasks_are_not_running(control: ControlServicer, store: Store, replicas):
    service, down = await stored_service(store, replicas=replicas), builders.node()
    down.status.state = api.NodeStatus.State.DOWN
    members = [builders.task(service, state=State.RUNNING) for _ in range(4)]
    members[0].node_id = down.id
    conditions.set_unhealthy(members[1].status, True)
    conditions.set_stop_reason(members[2].status, conditions.StopReason.LEASE_EXPIRED)
    replaced = builders.task(
        service, state=State.RUNNING, desired_state=State.SHUTDOWN, node_id=down.id
    )
    await put(store, down, replaced, *members)
    assert [(4, 1, 0)] == await statuses(control, service.id)


async def test_job_status_counts_current_iteration(control: ControlServicer, store: Store) -> None:
    job = await create_service(control, name="r", replicated_job={"max_concurrent": 2})
    job = await update_service(control, job, name="r", replicated_job={"max_concurrent": 2})
    global_job = await create_service(control, name="g", global_job={})

    def task(service: api.Service, iteration: int, state: Any) -> api.Task:
        return builders.task(
            service,
            state=state,
            desired_state=State.COMPLETE,
            job_iteration={"index": iteration},
        )

    await put(
        store,
        task(job, 0, State.COMPLETE),
        task(job, 1, State.COMPLETE),
        task(job, 1, State.RUNNING),
        task(global_job, 0, State.COMPLETE),
        task(global_job, 0, State.RUNNING),
        builders.task(global_job, state=State.RUNNING),
    )
    assert [(2, 1, 1), (1, 1, 1)] == await statuses(control, job.id, global_job.id)


async def test_removed_service_has_no_desired_tasks(control: ControlServicer, store: Store) -> None:
    await put(store, builders.task(service_id="gone", state=State.RUNNING))
    assert [(0, 1, 0), (0, 0, 0)] == await statuses(control, "gone", "never")
    assert [] == await statuses(control)
