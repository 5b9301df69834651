"""Tests for the extension and resource handlers."""

from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status
from swarmd.store import Store
from tests.support.objects import builders
from tests.unit.manager.control.calls import INVALID, call_error, put
from workers.manager.control.server import ControlServicer

PAYLOAD = {"type_url": "t", "value": b"v"}


async def create_extension(control: ControlServicer, name: str = "disk") -> api.Extension:
    request = api.CreateExtensionRequest(annotations={"name": name}, description="words")
    return (await control.CreateExtension(request, None)).extension


async def create(
    control: ControlServicer, name: str = "d1", kind: str = "disk", **fields: Any
) -> api.Resource:
    request = api.CreateResourceRequest(**({"annotations": {"name": name}, "kind": kind} | fields))
    return (await control.CreateResource(request, None)).resource


async def update(control: ControlServicer, resource: api.Resource, **fields: Any) -> api.Resource:
    arguments = {"resource_id": resource.id, "resource_version": resource.meta.version} | fields
    request = api.UpdateResourceRequest(**arguments)
    return (await control.UpdateResource(request, None)).resource


def remove_extension(control: ControlServicer, extension_id: str) -> Any:
    request = api.RemoveExtensionRequest(extension_id=extension_id)
    return control.RemoveExtension(request, None)


def remove_resource(control: ControlServicer, resource_id: str) -> Any:
    return control.RemoveResource(api.RemoveResourceRequest(resource_id=resource_id), None)


# extensions


async def test_create_extension(control: ControlServicer) -> None:
    created = await create_extension(control)
    request = api.GetExtensionRequest(extension_id=created.id)
    fetched = (await control.GetExtension(request, None)).extension
    assert created == fetched
    assert ("disk", "words") == (fetched.annotations.name, fetched.description)


async def test_extension_requires_unique_name(control: ControlServicer) -> None:
    error = await call_error(create_extension(control, ""))
    assert (INVALID, "extension name must be provided") == error
    await create_extension(control, "disk")
    for name in ("DISK", "node", "service", "task", "secret", "resource", "volume"):
        error = await call_error(create_extension(control, name))
        assert (Status.ALREADY_EXISTS, f"extension {name} already exists") == error
    assert (await create_extension(control, "Node")).id


async def test_extension_calls_require_existing_id(control: ControlServicer) -> None:
    no_id = INVALID, "extension ID must be provided"
    assert no_id == await call_error(control.GetExtension(api.GetExtensionRequest(), None))
    assert no_id == await call_error(remove_extension(control, ""))
    request = api.GetExtensionRequest(extension_id="no")
    error = await call_error(control.GetExtension(request, None))
    assert (Status.NOT_FOUND, "extension no not found") == error
    error = await call_error(remove_extension(control, "no"))
    assert (Status.NOT_FOUND, "could not find extension no") == error


async def test_extension_with_resources_cannot_be_removed(
    control: ControlServicer, store: Store
) -> None:
    extension = await create_extension(control)
    resource = await create(control)
    status, message = await call_error(remove_extension(control, extension.id))
    assert Status.UNKNOWN == status
    assert message == (
        "cannot delete extension because objects of this type exist in the data store: resource d1"
    )
    await remove_resource(control, resource.id)
    await remove_extension(control, extension.id)
    assert [] == store.view().extensions.find()


async def test_error_lists_at_most_ten_resources(control: ControlServicer, store: Store) -> None:
    extension = await create_extension(control)
    await put(store, *(builders.resource("disk", f"d{n}") for n in range(12)))
    _, message = await call_error(remove_extension(control, extension.id))
    assert 10 == len(message.partition("resources ")[2].split(", "))


# resources


async def test_create_resource(control: ControlServicer, store: Store) -> None:
    await create_extension(control)
    created = await create(control, payload=PAYLOAD)
    request = api.GetResourceRequest(resource_id=created.id)
    assert created == (await control.GetResource(request, None)).resource
    assert b"v" == created.payload.value
    assert not (await create(control, "d2")).HasField("payload")


async def test_resource_requires_name_and_kind(control: ControlServicer) -> None:
    await create_extension(control)
    error = await call_error(create(control, ""))
    assert (INVALID, "Resource must have a name") == error
    error = await call_error(create(control, kind=""))
    assert (INVALID, "Resource must belong to an Extension") == error
    error = await call_error(create(control, kind="tape"))
    assert (INVALID, "Kind tape is not registered") == error


async def test_resource_names_are_unique_across_kinds(control: ControlServicer) -> None:
    await create_extension(control, "disk")
    await create_extension(control, "tape")
    await create(control, "d1", "disk")
    error = await call_error(create(control, "D1", "tape"))
    assert (Status.ALREADY_EXISTS, "A resource with name D1 already exists") == error


async def test_resource_calls_require_existing_id(control: ControlServicer) -> None:
    no_id = INVALID, "resource ID must be present"
    assert no_id == await call_error(control.GetResource(api.GetResourceRequest(), None))
    assert no_id == await call_error(remove_resource(control, ""))
    missing = Status.NOT_FOUND, "resource no not found"
    request = api.GetResourceRequest(resource_id="no")
    assert missing == await call_error(control.GetResource(request, None))
    assert missing == await call_error(remove_resource(control, "no"))


async def test_labels_and_payload_can_be_updated(control: ControlServicer) -> None:
    await create_extension(control)
    resource = await create(control, payload=PAYLOAD)
    labelled = await update(control, resource, annotations={"name": "d1", "labels": {"a": "1"}})
    assert b"v" == labelled.payload.value
    updated = await update(control, labelled, payload={"value": b"w"})
    assert b"w" == updated.payload.value
    assert {"a": "1"} == dict(updated.annotations.labels)


async def test_resource_cannot_be_renamed(control: ControlServicer) -> None:
    await create_extension(control)
    resource = await create(control)
    error = await call_error(update(control, resource, annotations={"name": "d2"}))
    assert (INVALID, "cannot change resource name") == error


async def test_update_requires_id_and_current_version(
    control: ControlServicer,
) -> None:
    await create_extension(control)
    resource = await create(control)
    required = INVALID, "must include ID and version"
    assert required == await call_error(update(control, resource, resource_id=""))
    request = api.UpdateResourceRequest(resource_id=resource.id)
    assert required == await call_error(control.UpdateResource(request, None))
    error = await call_error(update(control, resource, resource_id="no"))
    assert (Status.NOT_FOUND, "resource no not found") == error
    await update(control, resource)
    assert (INVALID, "update out of sequence") == await call_error(update(control, resource))


async def test_resource_of_unregistered_kind_cannot_be_updated(
    control: ControlServicer, store: Store
) -> None:
    resource = builders.resource("gone")
    await put(store, resource)
    error = await call_error(update(control, resource))
    assert (Status.UNKNOWN, "object kind is unregistered") == error


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, ["d1", "d2", "t1"]),
        ({"kind": "disk"}, ["d1", "d2"]),
        ({"kind": "Disk"}, []),
        ({"names": ["D1", "t1"]}, ["d1", "t1"]),
        ({"names": ["d1"], "name_prefixes": ["T"]}, ["d1", "t1"]),
        ({"names": ["d1", "t1"], "kind": "tape"}, ["t1"]),
        ({"labels": {"a": "1"}}, ["d2"]),
    ],
)
async def test_filters_are_a_union_within_one_kind(
    control: ControlServicer, filters: dict[str, Any], expected: list[str]
) -> None:
    await create_extension(control, "disk")
    await create_extension(control, "tape")
    await create(control, "d1")
    await create(control, annotations={"name": "d2", "labels": {"a": "1"}})
    await create(control, "t1", "tape")
    response = await control.ListResources(api.ListResourcesRequest(filters=filters), None)
    assert expected == sorted(resource.annotations.name for resource in response.resources)
