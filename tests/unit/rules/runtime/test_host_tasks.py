"""Validation of host process specs."""

from typing import Any

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import host_tasks
from tests.support.objects import builders

INGRESS = [api.PortConfig(target_port=80)]


HOST = api.PortConfig.PublishMode.HOST
AUTO = {"swarmd.port": "auto"}


def validation_error(
    container: api.ContainerSpec,
    ports: Any = (),
    labels: Any = None,
    *,
    networked: bool = True,
    **spec: Any,
) -> str:
    task = api.TaskSpec(container=container, **spec)
    try:
        host_tasks.check_spec(task, ports, labels or {}, networked=networked)
    except InvalidArgumentError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"dir": "."}, "dir: . is not an absolute path"),
        ({"command": ()}, "command: a host process needs a command or args"),
        ({"tty": True}, "tty: a host process has no terminal"),
        ({"stop_signal": "SIGNOTHING"}, "stop_signal: there is no signal SIGNOTHING"),
        ({"ulimits": [{"name": "files"}]}, "ulimits: there is no ulimit files"),
        ({"healthcheck": {"test": ["curl"]}}, "healthcheck: test must be CMD with a command"),
    ],
)
def test_invalid_container_spec_is_rejected(fields: dict[str, Any], message: str) -> None:
    assert validation_error(builders.container(**fields)).startswith(message)


@pytest.mark.parametrize("name", ["gelf", "fluentd"])
def test_unsupported_log_driver_is_rejected(name: str) -> None:
    message = validation_error(builders.container(), log_driver=api.Driver(name=name))
    assert message.startswith(f"log_driver: {name} is not supported for host processes; use one of")


def test_templates_are_not_validated() -> None:
    assert "" == validation_error(builders.container(dir="{{.Service.Name}}"))


def test_container_tasks_are_not_validated() -> None:
    assert "" == validation_error(
        builders.container(image="nginx", command=(), dir=".", tty=True), INGRESS
    )
    message = validation_error(builders.container(), INGRESS, networked=False)
    assert message.startswith("ports: 80 is published on every node, but no node supports")


def test_networks_require_overlay_support() -> None:
    networks = [api.NetworkAttachmentConfig(target="net")]
    assert "" == validation_error(builders.container(), INGRESS, networks=networks)
    message = validation_error(builders.container(), networks=networks, networked=False)
    assert message.startswith("networks: no node supports overlay networks for host processes")


@pytest.mark.parametrize(
    ("ports", "labels", "message"),
    [
        (INGRESS, AUTO, ""),
        (
            [api.PortConfig(target_port=80, published_port=80, publish_mode=HOST)],
            AUTO,
            "ports: host-mode port 80",
        ),
        (
            [*INGRESS, api.PortConfig(target_port=81)],
            AUTO,
            "ports: swarmd.port gives a process one",
        ),
    ],
)
def test_auto_port_requires_a_single_dynamic_port(ports: Any, labels: Any, message: str) -> None:
    assert validation_error(builders.container(), ports, labels).startswith(message)


def test_host_process_occupies_its_target_port() -> None:
    """Ingress ports of containers and dynamic ports occupy no fixed port on the node."""
    ports = [
        api.PortConfig(target_port=80, published_port=8080),
        api.PortConfig(target_port=90, published_port=9090, publish_mode=HOST),
    ]
    taken = {}
    for image in ("host", "nginx"):
        task = builders.task(service=builders.service(container_spec=builders.container(image)))
        task.endpoint.ports.extend(ports)
        taken[image] = [number for _, number in host_tasks.taken_ports(task)]
    assert {"host": [80, 9090], "nginx": [9090]} == taken
    task.spec.container.image = "host"
    task.service_annotations.labels.update(AUTO)
    assert [] == list(host_tasks.taken_ports(task))


@pytest.mark.parametrize("networked", [True, False])
def test_auto_port_conflict_suggests_ingress_only_with_a_routing_mesh(networked: bool) -> None:
    ports = [api.PortConfig(target_port=80, published_port=8080, publish_mode=HOST)]
    error = validation_error(builders.container(), ports, AUTO, networked=networked)
    assert networked == ("use mode ingress" in error)
    assert networked != ("omit either --auto-port or the published port" in error)
