"""Tests for the secret and config handlers."""

from dataclasses import dataclass
from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status
from swarmd.store import Store
from tests.support.objects import builders
from tests.unit.manager.control.calls import (
    INVALID,
    INVALID_ARGUMENT,
    call_error,
    names,
    put,
    stored_service,
)
from workers.manager.control.server import ControlServicer

ONLY_LABELS = INVALID, "only updates to Labels are allowed"
BAD_NAME = (
    "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, "
    "and the start and end character must be [a-zA-Z0-9]"
)


@dataclass
class Kind:
    """A common interface to the secret and config calls."""

    name: str
    max_bytes: int
    control: ControlServicer
    store: Store

    def call(self, verb: str, **fields: Any) -> Any:
        noun = self.name.title() + ("s" if verb == "List" else "")
        request = getattr(api, f"{verb}{noun}Request")(**fields)
        return getattr(self.control, f"{verb}{noun}")(request, None)

    async def create(self, name: str = "one", data: bytes = b"data", **fields: Any) -> Any:
        spec = {"annotations": {"name": name}, "data": data} | fields
        return getattr(await self.call("Create", spec=spec), self.name)

    async def get(self, object_id: str) -> Any:
        response = await self.call("Get", **{f"{self.name}_id": object_id})
        return getattr(response, self.name)

    async def update(self, obj: Any, **spec: Any) -> Any:
        name = {"annotations": {"name": obj.spec.annotations.name}}
        fields = {
            f"{self.name}_id": obj.id,
            f"{self.name}_version": obj.meta.version,
            "spec": name | spec,
        }
        return getattr(await self.call("Update", **fields), self.name)

    async def remove(self, object_id: str) -> None:
        await self.call("Remove", **{f"{self.name}_id": object_id})

    async def list_names(self, **filters: Any) -> list[str]:
        response = await self.call("List", filters=filters)
        return names(getattr(response, f"{self.name}s"))

    def stored(self, object_id: str) -> Any:
        return getattr(self.store.view(), f"{self.name}s").get(object_id)


@pytest.fixture(params=["secret", "config"])
def kind(request: pytest.FixtureRequest, control: ControlServicer, store: Store) -> Kind:
    limit = {"secret": 500 * 1024, "config": 1000 * 1024}[request.param]
    return Kind(request.param, limit - 1, control, store)


async def test_data_is_stored(kind: Kind) -> None:
    obj = await kind.create()
    assert b"data" == kind.stored(obj.id).spec.data


async def test_config_data_is_returned(control: ControlServicer, store: Store) -> None:
    kind = Kind("config", 0, control, store)
    obj = await kind.create()
    listed = (await kind.call("List")).configs[0]
    updated = await kind.update(obj)
    for returned in (obj, await kind.get(obj.id), listed, updated):
        assert b"data" == returned.spec.data


async def test_secret_data_is_redacted(control: ControlServicer, store: Store) -> None:
    kind = Kind("secret", 0, control, store)
    obj = await kind.create()
    listed = (await kind.call("List")).secrets[0]
    updated = await kind.update(obj, data=b"data")
    for returned in (obj, await kind.get(obj.id), listed, updated):
        assert b"" == returned.spec.data
        assert "one" == returned.spec.annotations.name
    assert b"data" == kind.stored(obj.id).spec.data


async def test_internal_secrets_are_not_listed(control: ControlServicer, store: Store) -> None:
    await put(store, builders.secret("hidden", internal=True))
    assert [] == await Kind("secret", 0, control, store).list_names()


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("", "name must be provided"),
        ("-a", BAD_NAME),
        ("a.", BAD_NAME),
        ("a b", BAD_NAME),
        ("é", BAD_NAME),
        ("a" * 65, BAD_NAME),
    ],
)
async def test_invalid_name_is_rejected(kind: Kind, name: str, message: str) -> None:
    assert (INVALID, message) == await call_error(kind.create(name))


@pytest.mark.parametrize("name", ["a" * 64, "a.b_c-d", "1"])
async def test_valid_name_is_accepted(kind: Kind, name: str) -> None:
    assert name == (await kind.create(name)).spec.annotations.name


async def test_data_size_is_limited(kind: Kind) -> None:
    message = f"{kind.name} data must be larger than 0 and less than {kind.max_bytes + 1} bytes"
    assert (INVALID, message) == await call_error(kind.create(data=b""))
    assert (INVALID, message) == await call_error(kind.create(data=b"x" * (kind.max_bytes + 1)))
    assert (await kind.create(data=b"x" * kind.max_bytes)).id


async def test_create_requires_spec(kind: Kind) -> None:
    assert INVALID_ARGUMENT == await call_error(kind.call("Create"))


async def test_name_conflicts_ignore_case(kind: Kind) -> None:
    await kind.create("one")
    message = f"{kind.name} ONE already exists"
    assert (Status.ALREADY_EXISTS, message) == await call_error(kind.create("ONE"))


async def test_secret_drivers_are_unsupported(control: ControlServicer, store: Store) -> None:
    kind = Kind("secret", 0, control, store)
    error = await call_error(kind.create(driver={}))
    assert (INVALID, "secret driver must have a name") == error
    status, message = await call_error(kind.create(driver={"name": "vault"}))
    assert Status.UNKNOWN == status
    assert "secret drivers are not supported: pipe the value" in message


async def test_get_and_remove_require_existing_id(kind: Kind) -> None:
    no_id = INVALID, f"{kind.name} ID must be provided"
    assert no_id == await call_error(kind.get(""))
    assert no_id == await call_error(kind.remove(""))
    assert (Status.NOT_FOUND, f"{kind.name} no not found") == await call_error(kind.get("no"))
    error = await call_error(kind.remove("no"))
    assert (Status.NOT_FOUND, f"could not find {kind.name} no") == error


async def test_labels_can_be_updated(kind: Kind) -> None:
    obj = await kind.create(annotations={"name": "one", "labels": {"a": "1"}})
    annotations = {"name": "one", "labels": {"b": "2"}}
    updated = await kind.update(obj, annotations=annotations)
    assert {"b": "2"} == dict(updated.spec.annotations.labels)
    assert updated.meta.version.index > obj.meta.version.index
    assert b"data" == kind.stored(obj.id).spec.data


async def test_name_and_data_are_immutable(kind: Kind) -> None:
    obj = await kind.create()
    assert ONLY_LABELS == await call_error(kind.update(obj, annotations={"name": "two"}))
    assert ONLY_LABELS == await call_error(kind.update(obj, data=b"other"))
    assert (await kind.update(obj, data=b"data")).id


async def test_update_requires_id_version_and_spec(kind: Kind) -> None:
    obj = await kind.create()
    id_field = {f"{kind.name}_id": obj.id}
    version = {f"{kind.name}_version": obj.meta.version}
    spec = {"spec": obj.spec}
    for fields in (version | spec, id_field | spec, id_field | version):
        assert INVALID_ARGUMENT == await call_error(kind.call("Update", **fields))
    error = await call_error(kind.call("Update", **{f"{kind.name}_id": "no"}, **version))
    assert (Status.NOT_FOUND, f"{kind.name} no not found") == error


async def test_update_rejects_stale_version(kind: Kind) -> None:
    obj = await kind.create()
    await kind.update(obj)
    error = await call_error(kind.update(obj))
    assert (Status.UNKNOWN, "update out of sequence") == error


async def test_object_in_use_cannot_be_removed(kind: Kind, store: Store) -> None:
    obj = await kind.create()
    reference = {f"{kind.name}_id": obj.id, f"{kind.name}_name": "one"}
    container = builders.container(**{f"{kind.name}s": [reference]})
    users = [await stored_service(store, name=n, container_spec=container) for n in ("a", "b")]
    used = f"{kind.name} 'one' is in use by the following "
    assert (INVALID, used + "services: a, b") == await call_error(kind.remove(obj.id))
    await store.update(lambda tx: tx.services.delete(users[0].id))
    assert (INVALID, used + "service: b") == await call_error(kind.remove(obj.id))
    await store.update(lambda tx: tx.services.delete(users[1].id))
    await kind.remove(obj.id)
    assert kind.stored(obj.id) is None


async def test_name_and_id_filters_form_case_insensitive_union(kind: Kind) -> None:
    obj = await kind.create(annotations={"name": "one", "labels": {"a": "1"}})
    await kind.create("two")
    assert ["one", "two"] == await kind.list_names()
    assert ["one"] == await kind.list_names(names=["ONE"])
    assert ["two"] == await kind.list_names(name_prefixes=["T"])
    assert ["one", "two"] == await kind.list_names(names=["two"], id_prefixes=[obj.id])
    assert ["one"] == await kind.list_names(names=["two", "one"], labels={"a": ""})
