"""Tests for the volume handlers."""

from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status
from swarmd.store import Store
from tests.support.objects import builders, store_helpers
from tests.unit.manager.control.calls import INVALID, call_error
from workers.manager.control.server import ControlServicer

VALID = {
    "annotations": {"name": "v"},
    "driver": {"name": "d"},
    "access_mode": {"mount": {}},
}
MISSING = Status.NOT_FOUND, "volume v not found"


def without(field: str) -> dict[str, Any]:
    return {name: value for name, value in VALID.items() if name != field}


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (None, "spec must not be nil"),
        (without("driver"), "driver must be specified"),
        (without("annotations"), "meta: name must be provided"),
        (without("access_mode"), "AccessMode must not be nil"),
        (
            VALID | {"access_mode": {}},
            "Volume AccessMode must specify either Mount or Block access type",
        ),
        (VALID | {"secrets": [{"secret": "a"}]}, "secret not found: a"),
        (VALID | {"secrets": [{"secret": "a"}, {"secret": "b"}]}, "secrets not found: a, b"),
    ],
)
async def test_invalid_spec_is_rejected(
    control: ControlServicer, spec: dict[str, Any] | None, message: str
) -> None:
    call = control.CreateVolume(api.CreateVolumeRequest(spec=spec), None)
    assert (INVALID, message) == await call_error(call)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"availability": 7}, "invalid volume availability 7"),
        ({"capacity_range": {"limit_bytes": -1}}, "CapacityRange: a size cannot be negative"),
        (
            {"capacity_range": {"required_bytes": 2, "limit_bytes": 1}},
            "CapacityRange: the limit is less than the required size",
        ),
    ],
)
async def test_invalid_availability_or_capacity_is_rejected(
    control: ControlServicer, fields: dict[str, Any], message: str
) -> None:
    call = control.CreateVolume(api.CreateVolumeRequest(spec=VALID | fields), None)
    assert (INVALID, message) == await call_error(call)


async def create(control: ControlServicer, name: str = "v", **fields: Any) -> api.Volume:
    spec = VALID | {"annotations": {"name": name}} | fields
    return (await control.CreateVolume(api.CreateVolumeRequest(spec=spec), None)).volume


async def test_create_and_get_volume(control: ControlServicer) -> None:
    volume = await create(control)
    assert "d" == volume.spec.driver.name
    assert not volume.HasField("volume_info")
    response = await control.GetVolume(api.GetVolumeRequest(volume_id=volume.id), None)
    assert volume == response.volume
    duplicate = control.CreateVolume(api.CreateVolumeRequest(spec=VALID), None)
    assert Status.ALREADY_EXISTS == (await call_error(duplicate))[0]


async def test_list_requires_all_filters_to_match(control: ControlServicer) -> None:
    await create(control, "one", group="fast", annotations={"name": "one", "labels": {"a": "b"}})
    await create(control, "two", group="fast", driver={"name": "e"})
    await create(control, "three")

    async def list_names(**filters: Any) -> list[str]:
        request = api.ListVolumesRequest(filters=filters)
        volumes = (await control.ListVolumes(request, None)).volumes
        return sorted(volume.spec.annotations.name for volume in volumes)

    assert ["one", "three", "two"] == await list_names()
    assert ["one", "two"] == await list_names(groups=["fast"])
    assert ["two"] == await list_names(groups=["fast"], drivers=["e"])
    assert ["three", "two"] == await list_names(name_prefixes=["t"])
    assert ["one"] == await list_names(labels={"a": ""})
    assert [] == await list_names(names=["one"], drivers=["e"])


async def test_only_labels_and_availability_can_be_updated(control: ControlServicer) -> None:
    volume = await create(control)

    async def update(**fields: Any) -> api.Volume:
        request = api.UpdateVolumeRequest(volume_id=volume.id, spec=VALID | fields)
        request.volume_version.CopyFrom(volume.meta.version)
        return (await control.UpdateVolume(request, None)).volume

    for field, value, name in (
        ("annotations", {"name": "w"}, "Name"),
        ("group", "g", "Group"),
        ("AccessibilityRequirements", {"requisite": [{}]}, "AccessibilityRequirements"),
        ("driver", {"name": "e"}, "Driver"),
        ("access_mode", {"block": {}}, "AccessMode"),
        ("secrets", [{"key": "k"}], "Secrets"),
        ("capacity_range", {"required_bytes": 1}, "CapacityRange"),
    ):
        assert (INVALID, f"{name} cannot be updated") == await call_error(update(**{field: value}))
    changed = await update(annotations={"name": "v", "labels": {"a": "b"}}, availability="DRAIN")
    assert {"a": "b"} == dict(changed.spec.annotations.labels)
    assert api.VolumeSpec.VolumeAvailability.DRAIN == changed.spec.availability
    assert (Status.UNKNOWN, "update out of sequence") == await call_error(update())


async def test_remove_checks_usage_unless_forced(control: ControlServicer, store: Store) -> None:
    volume = await create(control)
    task = builders.task(state=api.TaskState.ASSIGNED, volumes=[{"id": volume.id}])
    await store_helpers.add(store, task)
    request = api.RemoveVolumeRequest(volume_id=volume.id)
    in_use = Status.FAILED_PRECONDITION, "volume is still in use"
    assert in_use == await call_error(control.RemoveVolume(request, None))
    await store_helpers.edit(
        store, task, lambda copy: setattr(copy.status, "state", api.TaskState.FAILED)
    )
    await store_helpers.edit(store, volume, lambda copy: copy.publish_status.add(node_id="n"))
    assert in_use == await call_error(control.RemoveVolume(request, None))
    await store_helpers.edit(store, volume, lambda copy: copy.publish_status.pop())
    await control.RemoveVolume(request, None)
    marked = store.view().volumes.get(volume.id)
    assert marked is not None
    assert marked.pending_delete
    await control.RemoveVolume(api.RemoveVolumeRequest(volume_id=volume.id, force=True), None)
    assert store.view().volumes.get(volume.id) is None


async def test_secret_used_by_volume_cannot_be_removed(
    control: ControlServicer, store: Store
) -> None:
    secret = builders.secret("password")
    await store_helpers.add(store, secret)
    volume = await create(control, secrets=[{"key": "k", "secret": secret.id}])
    remove = api.RemoveSecretRequest(secret_id=secret.id)
    in_use = INVALID, "secret 'password' is in use by the following volume: v"
    assert in_use == await call_error(control.RemoveSecret(remove, None))
    await control.RemoveVolume(api.RemoveVolumeRequest(volume_id=volume.id, force=True), None)
    await control.RemoveSecret(remove, None)


async def test_unknown_volume_is_not_found(control: ControlServicer) -> None:
    assert [] == list((await control.ListVolumes(api.ListVolumesRequest(), None)).volumes)
    get, remove = api.GetVolumeRequest(volume_id="v"), api.RemoveVolumeRequest(volume_id="v")
    assert MISSING == await call_error(control.GetVolume(get, None))
    assert MISSING == await call_error(control.RemoveVolume(remove, None))


async def test_update_requires_id_spec_and_version(control: ControlServicer) -> None:
    request = api.UpdateVolumeRequest()
    for field, message in (
        ("volume_id", "VolumeID must not be empty"),
        ("spec", "Spec must not be empty"),
        ("volume_version", "VolumeVersion must not be empty"),
    ):
        assert (INVALID, message) == await call_error(control.UpdateVolume(request, None))
        if field == "volume_id":
            request.volume_id = "v"
        else:
            getattr(request, field).SetInParent()
    assert MISSING == await call_error(control.UpdateVolume(request, None))
