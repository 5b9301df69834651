"""Tests for the network attachment service."""

from collections.abc import AsyncIterator
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status, SwarmError
from swarmd.security.identity import WORKER, Caller
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.features.attachments import Attachments


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


@pytest.fixture
async def network(store: Store) -> api.Network:
    network = builders.network("front")
    network.spec.attachable = True
    closed = builders.network("closed")
    await store_helpers.add(store, network, closed)
    return network


@pytest.fixture
def attachments(store: Store, network: api.Network) -> Attachments:
    return Attachments(store, FakeClock(), Random(0))


def as_node(node_id: str) -> Any:
    return SimpleNamespace(caller=Caller(node_id, WORKER, "cluster", "10.0.0.1", local=False))


def attach(target: str, *addresses: str) -> api.AttachNetworkRequest:
    config = api.NetworkAttachmentConfig(target=target, addresses=addresses)
    return api.AttachNetworkRequest(config=config, container_id="c")


def status_and_message(error: SwarmError) -> tuple[Status, str]:
    return error.status, str(error)


@pytest.mark.parametrize("by_name", [True, False])
async def test_attachment_creates_task_on_calling_node(
    store: Store, network: api.Network, attachments: Attachments, by_name: bool
) -> None:
    target = "front" if by_name else network.id
    reply = await attachments.AttachNetwork(attach(target, "10.0.0.5"), as_node("n1"))
    task = store.view().tasks.get(reply.attachment_id)
    assert task is not None
    assert ("n1", api.TaskState.NEW, api.TaskState.RUNNING, "c") == (
        task.node_id,
        task.status.state,
        task.desired_state,
        task.spec.attachment.container_id,
    )
    (config,) = task.spec.networks
    assert (network.id, ["10.0.0.5"]) == (config.target, list(config.addresses))


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (
            api.AttachNetworkRequest(container_id="c"),
            (Status.INVALID_ARGUMENT, "invalid argument: config.target must name a network"),
        ),
        (attach("unknown"), (Status.NOT_FOUND, "network unknown not found")),
        (attach("closed"), (Status.PERMISSION_DENIED, "network closed not manually attachable")),
    ],
)
async def test_invalid_target_is_rejected(
    attachments: Attachments, request_: api.AttachNetworkRequest, expected: tuple[Status, str]
) -> None:
    with pytest.raises(SwarmError) as caught:
        await attachments.AttachNetwork(request_, as_node("n1"))
    assert expected == status_and_message(caught.value)


async def test_only_owning_node_can_detach(store: Store, attachments: Attachments) -> None:
    response = await attachments.AttachNetwork(attach("front"), as_node("n1"))
    request = api.DetachNetworkRequest(attachment_id=response.attachment_id)
    with pytest.raises(SwarmError) as caught:
        await attachments.DetachNetwork(request, as_node("n2"))
    assert Status.PERMISSION_DENIED == caught.value.status
    await attachments.DetachNetwork(request, as_node("n1"))
    assert store.view().tasks.get(response.attachment_id) is None
    with pytest.raises(SwarmError) as caught:
        await attachments.DetachNetwork(request, as_node("n1"))
    assert Status.NOT_FOUND == caught.value.status


async def test_detach_cannot_delete_service_task(store: Store, attachments: Attachments) -> None:
    task = builders.task(builders.service("web"), node_id="n1")
    await store_helpers.add(store, task)
    with pytest.raises(SwarmError) as caught:
        await attachments.DetachNetwork(
            api.DetachNetworkRequest(attachment_id=task.id), as_node("n1")
        )
    assert (Status.NOT_FOUND, f"attachment {task.id} not found") == status_and_message(caught.value)


async def test_unavailable_address_fails_immediately(
    store: Store, attachments: Attachments
) -> None:
    """Docker Engine would otherwise wait 20 seconds and only report a timeout."""
    ipam = {"driver": {}, "configs": [{"subnet": "10.9.0.0/29", "gateway": "10.9.0.1"}]}
    small = builders.network("small", driver_state={"name": "overlay"}, ipam=ipam)
    small.spec.attachable = True
    await store_helpers.add(store, small)
    with pytest.raises(SwarmError, match=r"address 10\.9\.0\.1 of network small is already in use"):
        await attachments.AttachNetwork(attach("small", "10.9.0.1"), as_node("n1"))
    assert (
        await attachments.AttachNetwork(attach("small", "10.9.0.5"), as_node("n1"))
    ).attachment_id


async def test_swarmd_overlay_network_is_rejected(store: Store, attachments: Attachments) -> None:
    native = builders.network("native", driver_state={"name": "swarmd"})
    native.spec.attachable = True
    await store_helpers.add(store, native)
    with pytest.raises(SwarmError, match="uses swarmd's overlay driver"):
        await attachments.AttachNetwork(attach("native"), as_node("n1"))
