"""Tests for the network handlers."""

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

PRECONDITION = Status.FAILED_PRECONDITION
PREDEFINED = "com.docker.swarm.predefined"
INGRESS = {"annotations": {"name": "ingress"}, "ingress": True}


async def create(control: ControlServicer, name: str = "net", **fields: Any) -> api.Network:
    spec = api.NetworkSpec(**({"annotations": {"name": name}} | fields))
    response = await control.CreateNetwork(api.CreateNetworkRequest(spec=spec), None)
    return response.network


def remove(control: ControlServicer, network: api.Network) -> Any:
    return control.RemoveNetwork(api.RemoveNetworkRequest(network_id=network.id), None)


def ipam(subnet: str, **fields: str) -> dict[str, Any]:
    return {"ipam": {"configs": [{"subnet": subnet, **fields}]}}


async def test_create_network(control: ControlServicer, store: Store) -> None:
    network = await create(control, **ipam("10.1.0.0/16", range="10.1.2.0/24", gateway="10.1.0.1"))
    assert network == store.view().networks.get(network.id)


NO_DRIVER = (
    "no node has the network driver macvlan: services can use the node-local networks host,"
    " bridge and none"
)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"ingress": True, "attachable": True}, "ingress network cannot be attachable"),
        ({"name": ""}, "meta: name must be provided"),
        ({"name": "a.b"}, "name must be valid as a DNS name component"),
        ({"driver_config": {}}, "ingress network drivers are unavailable"),
        ({"driver_config": {"name": "macvlan"}}, NO_DRIVER),
        ({"ipam": {"driver": {}}}, "IPAM drivers are unavailable"),
        (ipam(""), "ipam configuration: invalid subnet "),
        (ipam("10.1.0.0"), "ipam configuration: invalid subnet 10.1.0.0"),
        (
            ipam("10.1.0.0/255.255.0.0"),
            "ipam configuration: invalid subnet 10.1.0.0/255.255.0.0",
        ),
        (ipam("10.1.0.0/33"), "ipam configuration: invalid subnet 10.1.0.0/33"),
        (ipam("10.1.0.0/16", range="x"), "ipam configuration: invalid range x"),
        (
            ipam("10.1.0.0/16", range="10.2.0.0/24"),
            "ipam configuration: subnet 10.1.0.0/16 does not contain range 10.2.0.0/24",
        ),
        (ipam("10.1.0.0/16", gateway="x"), "ipam configuration: invalid gateway x"),
        (ipam("fe80::/64", gateway="fe80::1%e"), "ipam configuration: invalid gateway fe80::1%e"),
        (
            ipam("10.1.0.0/16", gateway="10.2.0.1"),
            "ipam configuration: subnet 10.1.0.0/16 does not contain gateway 10.2.0.1",
        ),
    ],
)
async def test_invalid_spec_is_rejected(
    control: ControlServicer, fields: dict[str, Any], message: str
) -> None:
    assert (INVALID, message) == await call_error(create(control, **fields))


async def test_create_requires_spec(control: ControlServicer) -> None:
    error = await call_error(control.CreateNetwork(api.CreateNetworkRequest(), None))
    assert INVALID_ARGUMENT == error


async def test_ipv4_and_ipv6_subnets_are_accepted(control: ControlServicer) -> None:
    assert (await create(control, "four", **ipam("10.1.2.3/16", gateway="::ffff:10.1.0.1"))).id
    assert (await create(control, "six", **ipam("2001:db8::/64", gateway="2001:db8::1"))).id


async def test_users_cannot_create_predefined_networks(control: ControlServicer) -> None:
    annotations = {"name": "host", "labels": {PREDEFINED: ""}}
    status, _ = await call_error(create(control, annotations=annotations))
    assert Status.PERMISSION_DENIED == status


async def test_name_conflict_has_unknown_status(control: ControlServicer) -> None:
    await create(control, "net")
    error = await call_error(create(control, "NET"))
    assert (Status.UNKNOWN, "name conflicts with an existing object") == error


async def test_second_ingress_network_is_rejected(control: ControlServicer) -> None:
    first = await create(control, ingress=True)
    message = f"ingress network ({first.id}) is already present"
    error = await call_error(create(control, "other", ingress=True))
    assert (Status.ALREADY_EXISTS, message) == error


async def test_get_and_remove_require_existing_id(control: ControlServicer) -> None:
    network = await create(control)
    request = api.GetNetworkRequest(network_id=network.id)
    assert network == (await control.GetNetwork(request, None)).network
    await remove(control, network)
    for method, kind in (
        (control.GetNetwork, api.GetNetworkRequest),
        (control.RemoveNetwork, api.RemoveNetworkRequest),
    ):
        assert INVALID_ARGUMENT == await call_error(method(kind(), None))
        error = await call_error(method(kind(network_id=network.id), None))
        assert (Status.NOT_FOUND, f"network {network.id} not found") == error


async def test_network_in_use_cannot_be_removed(control: ControlServicer, store: Store) -> None:
    network = await create(control)
    spec = {"container": {"image": "i"}, "networks": [{"target": network.id}]}
    service = await stored_service(store, task_spec=api.TaskSpec(**spec))
    message = f"network {network.id} is in use by service {service.id}"
    assert (PRECONDITION, message) == await call_error(remove(control, network))

    await store.update(lambda tx: tx.services.delete(service.id))
    task = builders.task(spec=spec, state=api.TaskState.RUNNING)
    await put(store, task)
    message = f"network {network.id} is in use by task {task.id}"
    assert (PRECONDITION, message) == await call_error(remove(control, network))

    await store.update(lambda tx: tx.tasks.delete(task.id))
    await put(store, builders.task(spec=spec, state=api.TaskState.SHUTDOWN))
    await remove(control, network)
    assert store.view().networks.get(network.id) is None


async def test_ingress_network_in_use_cannot_be_removed(
    control: ControlServicer, store: Store
) -> None:
    network = await create(control, **INGRESS)
    service = await stored_service(store)

    def publish(tx: Any) -> Any:
        copy = tx.services.copy(service.id)
        copy.spec.endpoint.ports.add(target_port=80)
        return tx.services.update(copy)

    await store.update(publish)
    message = f"ingress network cannot be removed because service {service.id} depends on it"
    assert (PRECONDITION, message) == await call_error(remove(control, network))
    await store.update(lambda tx: tx.services.delete(service.id))
    await remove(control, network)
    assert [] == store.view().networks.find()


async def test_predefined_network_cannot_be_removed(control: ControlServicer, store: Store) -> None:
    network = builders.network("host", labels={PREDEFINED: "true"})
    await put(store, network)
    message = f"network {network.id} (host) is a swarm predefined network and cannot be removed"
    assert (PRECONDITION, message) == await call_error(remove(control, network))


async def test_list_requires_all_filters_to_match(control: ControlServicer) -> None:
    web = await create(control, annotations={"name": "web", "labels": {"a": "1"}})
    await create(control, "db")

    async def list_names(**filters: Any) -> list[str]:
        response = await control.ListNetworks(api.ListNetworksRequest(filters=filters), None)
        return names(response.networks)

    assert ["db", "web"] == await list_names()
    assert ["web"] == await list_names(names=["web"], labels={"a": ""})
    assert [] == await list_names(names=["WEB"])
    assert ["db"] == await list_names(name_prefixes=["d"])
    assert [] == await list_names(name_prefixes=["d"], id_prefixes=[web.id])


@pytest.fixture
async def engine(store: Store) -> None:
    """Add a Docker Engine node with the standard network drivers."""
    node = builders.node()
    for name in ("bridge", "host", "macvlan", "null", "overlay"):
        node.description.engine.plugins.add(type="Network", name=name)
    await put(store, node)


@pytest.mark.usefixtures("engine")
async def test_engine_driver_config_is_passed_through(
    control: ControlServicer,
) -> None:
    driver = {"name": "macvlan", "options": {"parent": "eth1"}}
    network = await create(control, driver_config=driver, network="cards", **ipam("192.0.2.0/24"))
    assert (driver["name"], "cards") == (network.driver_state.name, network.spec.network)
    assert driver["options"] == dict(network.driver_state.options)
    assert network.ipam.HasField("driver")  # Docker Engine crashes if this is unset
    assert ["192.0.2.0/24"] == [config.subnet for config in network.ipam.configs]


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("name", ["null", "weave"])
async def test_unknown_driver_error_lists_available_drivers(
    control: ControlServicer, name: str
) -> None:
    message = (
        f"no Docker Engine has the network driver {name}; available: bridge, host, macvlan and"
        " overlay"
    )
    assert (INVALID, message) == await call_error(create(control, driver_config={"name": name}))
