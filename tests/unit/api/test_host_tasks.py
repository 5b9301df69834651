"""What no node can run as a host process is told before anything is made."""

from typing import Any

import pytest

from swarmd import api
from swarmd.api import host_tasks
from swarmd.errors import InvalidArgumentError
from tests.support import builders

INGRESS = [api.PortConfig(target_port=80)]


HOST = api.PortConfig.PublishMode.HOST
AUTO = {"swarmd.port": "auto"}


def fault(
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
    ("fields", "said"),
    [
        ({"dir": "."}, "dir: . is not an absolute path"),
        ({"command": ()}, "command: a host process needs a command or args"),
        ({"tty": True}, "tty: a host process gets no terminal"),
        ({"stop_signal": "SIGNOTHING"}, "stop_signal: there is no signal SIGNOTHING"),
        ({"ulimits": [{"name": "files"}]}, "ulimits: there is no ulimit files"),
        ({"healthcheck": {"test": ["curl"]}}, "healthcheck: test must be CMD with a command"),
    ],
)
def test_a_container_spec_that_no_host_process_can_have(fields: dict[str, Any], said: str) -> None:
    assert fault(builders.container(**fields)).startswith(said)


@pytest.mark.parametrize("name", ["syslog", "journald"])
def test_a_log_driver_that_keeps_no_files(name: str) -> None:
    said = fault(builders.container(), log_driver=api.Driver(name=name))
    assert f"log_driver: {name} is not for host processes" == said


def test_what_a_template_will_give_is_not_judged() -> None:
    assert "" == fault(builders.container(dir="{{.Service.Name}}"))


def test_images_are_for_other_engines_to_judge() -> None:
    assert "" == fault(builders.container(image="nginx", command=(), dir=".", tty=True), INGRESS)
    said = fault(builders.container(), INGRESS, networked=False)
    assert said.startswith("ports: 80 is published on every node, but no node carries")


def test_networks_are_for_clusters_whose_nodes_carry_some() -> None:
    networks = [api.NetworkAttachmentConfig(target="net")]
    assert "" == fault(builders.container(), INGRESS, networks=networks)
    said = fault(builders.container(), networks=networks, networked=False)
    assert said.startswith("networks: no node carries networks for host processes")


@pytest.mark.parametrize(
    ("ports", "labels", "said"),
    [
        (INGRESS, AUTO, ""),
        ([api.PortConfig(target_port=80, published_port=80, publish_mode=HOST)], AUTO, "ports: 80"),
        (
            [*INGRESS, api.PortConfig(target_port=81)],
            AUTO,
            "ports: swarmd.port gives a process one",
        ),
    ],
)
def test_a_node_chooses_one_port_for_a_process(ports: Any, labels: Any, said: str) -> None:
    assert fault(builders.container(), ports, labels).startswith(said)


def test_a_host_process_takes_the_port_that_it_listens_on() -> None:
    """A container in the mesh takes none; nor does a process whose node chooses for it."""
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
