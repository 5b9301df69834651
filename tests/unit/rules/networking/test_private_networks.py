"""What a private network changes in a spec's validation, ports and isolation mode."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.networking import private_networks
from swarmd.rules.runtime import confinement, host_tasks
from swarmd.rules.settings import options, service_warnings

Isolation = api.ContainerSpec.Isolation
INGRESS_PORT = {"published_port": 8080, "target_port": 80}
HOST_PORT = {"published_port": 9000, "target_port": 81, "publish_mode": api.PortConfig.HOST}


def service(*, ports=(), networks=(), image="host", **values):
    spec = api.ServiceSpec(
        task={"container": {"image": image, "command": ["serve"]}, "networks": networks},
        endpoint={"ports": ports},
    )
    for name, text in ({"private_network": "true"} | values).items():
        options.set_option(spec, options.OPTIONS[name], text)
    return spec


def task_of(spec):
    endpoint = {"ports": spec.endpoint.ports}
    return api.Task(spec=spec.task, service_annotations=spec.annotations, endpoint=endpoint)


def check(spec, *, networked=True):
    labels = spec.annotations.labels
    host_tasks.check_spec(spec.task, spec.endpoint.ports, labels, networked=networked)


def test_only_host_mode_ports_occupy_the_node():
    spec = service(ports=[INGRESS_PORT, HOST_PORT])
    assert [number for _, number in host_tasks.taken_ports(task_of(spec))] == [9000]
    assert service_warnings.of_spec(spec) == []


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        (service(), True),
        (service(networks=[{"target": "back"}]), False),
        (service(networks=[{"target": "back"}], ports=[HOST_PORT]), True),
        (service(private_network="false"), False),
        (service(image="nginx"), False),
    ],
    ids=["no network", "a network", "a port", "not private", "container"],
)
def test_ingress_is_used_for_ports_and_as_the_default_network(spec, expected):
    assert private_networks.uses_ingress(spec) == expected


def test_unreadable_value_never_selects_the_hosts_network():
    assert not private_networks.shares_host_network(task_of(service(private_network="maybe")))


def test_cluster_without_overlay_networks_is_rejected():
    with pytest.raises(InvalidArgumentError, match="private-network: no node supports"):
        check(service(), networked=False)


def test_host_mode_port_needs_a_number():
    with pytest.raises(InvalidArgumentError, match="needs a published port"):
        check(service(ports=[HOST_PORT | {"published_port": 0}]))


def test_automatic_port_does_not_conflict_with_a_host_mode_port():
    spec = service(ports=[HOST_PORT], auto_port="auto")
    check(spec)
    assert not host_tasks.has_chosen_port(task_of(spec))


def test_isolation_mode_follows_the_options():
    old = service(private_network="")
    for private_network, sandbox, expected in (
        ("", "true", Isolation.ISOLATION_PROCESS),
        ("true", "true", Isolation.ISOLATION_HYPERV),
        ("", "true", Isolation.ISOLATION_PROCESS),
        ("true", "", Isolation.ISOLATION_HYPERV),
        ("", "", Isolation.ISOLATION_DEFAULT),
    ):
        spec = service(private_network=private_network, sandbox=sandbox)
        spec.task.container.isolation = old.task.container.isolation
        confinement.mark(spec, old)
        assert spec.task.container.isolation == expected
        check(old := spec)
