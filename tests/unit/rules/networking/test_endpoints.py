"""The names and ports in a task's discovery record."""

import pytest

from swarmd.api import networks
from swarmd.rules.networking import endpoints
from tests.support.objects import builders


@pytest.fixture
def task():
    task = builders.task(builders.service())
    network = {"id": "net", "driver_state": {"name": networks.NODES}}
    task.networks.add(network=network, addresses=["10.0.0.5/24"], aliases=["alias"])
    return task


@pytest.mark.parametrize(
    ("hostname", "is_listed"), [("a" * 253, True), ("a" * 254, False), ("bücher", False)]
)
def test_hostname_must_fit_into_dns(task, hostname, is_listed):
    task.spec.container.hostname = hostname
    assert is_listed == (hostname in endpoints.of_task(task).names)


@pytest.mark.parametrize(("actions", "is_listed"), [(10, True), (600, False)])
def test_expensive_hostname_template_is_skipped(task, actions, is_listed):
    task.spec.container.hostname = "db" + '{{""}}' * actions
    assert is_listed == ("db" in endpoints.of_task(task, builders.node()).names)


@pytest.mark.parametrize(
    ("image", "names", "ports"), [("host", [], {80: 20000}), ("nginx", ["c" * 12], {})]
)
def test_container_has_its_id_and_host_process_its_port(task, image, names, ports):
    task.spec.container.image, task.status.container.container_id = image, "c" * 64
    task.status.port_status.ports.add(target_port=80, published_port=20000)
    record = endpoints.of_task(task)
    assert (names, ports) == (record.names[1:], dict(record.chosen_ports))


def test_standalone_container_has_its_id_and_aliases(task):
    task.spec.attachment.container_id = "c" * 64
    assert ["c" * 12, "alias"] == endpoints.of_task(task).names


def test_task_without_an_address_has_no_record(task):
    task.networks[0].ClearField("addresses")
    assert endpoints.of_task(task) is None
