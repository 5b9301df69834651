"""Helpers that call control API handlers and capture their errors."""

from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status, SwarmError
from swarmd.store import Store
from tests.support.objects import builders
from workers.manager.control.server import ControlServicer

INVALID = Status.INVALID_ARGUMENT
INVALID_ARGUMENT = (INVALID, "invalid argument")


@dataclass(frozen=True)
class SingleManager:
    """A `Members` implementation with one manager, which is the leader."""

    node_id: str
    addr: str = "10.0.0.1:4242"
    reason: str = "this cluster is limited to one manager"

    def why_single_manager(self) -> str:
        return self.reason

    def status(self, node_id: str) -> api.ManagerStatus | None:
        if node_id != self.node_id:
            return None
        reachable = api.RaftMemberStatus.Reachability.REACHABLE
        return api.ManagerStatus(raft_id=1, addr=self.addr, leader=True, reachability=reachable)


async def call_error(call: Awaitable[Any]) -> tuple[Status, str]:
    """Return the status and message of the error that the call raises."""
    with pytest.raises(SwarmError) as caught:
        await call
    return caught.value.status, str(caught.value)


def check_error(check: Any, *arguments: Any) -> tuple[Status, str] | None:
    """Return the status and message of a check's error, or None if it passes."""
    try:
        check(*arguments)
    except SwarmError as error:
        return error.status, str(error)
    return None


def spec(name: str = "web", **fields: Any) -> api.ServiceSpec:
    """Build a valid replicated service spec. Each keyword replaces a whole field."""
    defaults: dict[str, Any] = {
        "annotations": {"name": name},
        "task": {"container": {"image": "img:1"}},
        "replicated": {"replicas": 1},
    }
    if {"global", "global_job", "replicated_job", "mode"} & fields.keys():
        del defaults["replicated"]
    fields.pop("mode", None)
    return api.ServiceSpec(**(defaults | fields))


def container(**fields: Any) -> dict[str, Any]:
    """Return the `task` keyword for a spec with these container fields."""
    return {"task": {"container": {"image": "img:1", **fields}}}


async def put(store: Store, *objects: Any) -> None:
    """Create the objects in the store in one transaction."""

    def create(tx: Any) -> None:
        for obj in objects:
            getattr(tx, type(obj).__name__.lower() + "s").create(obj)

    await store.update(create)


async def stored_service(store: Store, **fields: Any) -> api.Service:
    service = builders.service(**fields)
    await put(store, service)
    return service


def names(objects: Any) -> list[str]:
    """Return the sorted spec names of the objects."""
    return sorted(obj.spec.annotations.name for obj in objects)


async def create_service(control: ControlServicer, **fields: Any) -> api.Service:
    response = await control.CreateService(api.CreateServiceRequest(spec=spec(**fields)), None)
    return response.service


def service_change(service: api.Service, **fields: Any) -> api.UpdateServiceRequest:
    """Build an update request for the service with these spec fields."""
    new_spec = spec(**({"name": service.spec.annotations.name} | fields))
    return api.UpdateServiceRequest(
        service_id=service.id, service_version=service.meta.version, spec=new_spec
    )


async def update_service(
    control: ControlServicer, service: api.Service, **fields: Any
) -> api.Service:
    return (await control.UpdateService(service_change(service, **fields), None)).service
