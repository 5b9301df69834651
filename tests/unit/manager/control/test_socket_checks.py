"""Specs whose sockets conflict with their other settings, or with other services."""

import pytest

from swarmd.errors import InvalidArgumentError
from tests.support.objects import builders
from workers.manager.control import service_writes, socket_checks

SOCKET = {"swarmd.socket": "127.0.0.1:80"}


def published(number, target, labels=None):
    service = builders.service(labels=labels)
    service.spec.endpoint.ports.add(published_port=number, target_port=target)
    return service


@pytest.mark.parametrize(
    ("service", "message"),
    [
        (published(8080, 80, SOCKET), "both published"),
        (builders.service(labels={"swarmd.socket": "/a,/b", "swarmd.socket-stdin": "1"}), "one"),
    ],
)
async def test_conflicting_settings_are_rejected(store, service, message):
    with pytest.raises(InvalidArgumentError, match=message):
        await store.update(lambda tx: service_writes.create(tx, service, 0.0))


@pytest.mark.parametrize("order", [1, -1])
async def test_socket_cannot_take_a_published_port(store, order):
    services = [builders.service(labels=SOCKET), published(80, 8000)]
    first, second = services[::order]
    await store.update(lambda tx: tx.services.create(first))
    with pytest.raises(InvalidArgumentError, match="port '80' is already in use"):
        socket_checks.check_conflicts(store.view(), second.spec)
    socket_checks.check_conflicts(store.view(), second.spec, second.spec)
