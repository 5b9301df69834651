"""Bind addresses of published ports: flags, label and warnings."""

import click
import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.ctl.commands.service.flags.ports import merge_ports
from swarmd.rules import labels
from swarmd.rules.networking import listening


def spec(**flags: list[str]) -> api.ServiceSpec:
    service = api.ServiceSpec()
    merge_ports(service, flags)
    return service


def listen_label(service: api.ServiceSpec) -> str:
    return service.annotations.labels.get(labels.LISTEN, "")


@pytest.mark.parametrize(
    ("value", "label"),
    [
        ("127.0.0.1:8080:80", "8080/tcp=127.0.0.1"),
        ("eth1:53:5353/udp", "53/udp=eth1"),
        ("10.0.0.1:80-81:80-81", "80/tcp=10.0.0.1,81/tcp=10.0.0.1"),
        ("published=8080,target=80,host_ip=127.0.0.1", "8080/tcp=127.0.0.1"),
        ("0.0.0.0:8080:80", ""),
        ("8080:80", ""),
        ("80", ""),
    ],
)
def test_publish_accepts_an_address_or_interface(value: str, label: str):
    service = spec(publish_add=[value])
    assert label == listen_label(service)
    assert service.endpoint.ports[0].target_port in (80, 5353)


@pytest.mark.parametrize(
    "value", ["999.1.1.1:8080:80", "host_ip=127.0.0.1,target=80", "127.0.0.1:80", "::1:8080:80"]
)
def test_invalid_bind_address_is_rejected(value: str):
    with pytest.raises(click.BadParameter):
        spec(publish_add=[value])


def test_unpublished_port_is_removed_from_the_label():
    service = spec(publish_add=["127.0.0.1:8080:80", "127.0.0.1:8081:81"])
    merge_ports(service, {"publish_rm": ["80"]})
    assert "8081/tcp=127.0.0.1" == listen_label(service)
    merge_ports(service, {"publish_add": ["0.0.0.0:8081:81"]})
    assert "" == listen_label(service), "the port is open on all addresses again"


def test_invalid_stored_address_is_read_as_loopback():
    assert {"80/tcp": "eth0", "81/tcp": "127.0.0.1"} == listening.read("80/tcp=eth0,81/tcp=, ")


def test_interface_resolves_to_its_addresses():
    interfaces = {"eth0": ["10.0.0.1", "10.0.0.2"], "lo": ["127.0.0.1"]}
    assert ["10.0.0.1", "10.0.0.2"] == list(listening.addresses("eth0", interfaces))
    assert [] == list(listening.addresses("eth7", interfaces))
    assert ["127.0.0.1"] == list(listening.addresses("127.0.0.1", interfaces))


def test_unusable_bind_address_causes_a_warning():
    def node(kind: str, name: str) -> api.Node:
        result = api.Node()
        result.description.engine.plugins.add(type=kind, name=name)
        return result

    ports = ["10.0.0.9:80:80", "10.9.9.9:81:81", "127.0.0.1:82:82", "eth7:83:83"]
    native = node(networks.HOST_SUBNET, "10.0.0.0/24")
    (warning,) = listening.bind_warnings(spec(publish_add=ports), [native])
    assert "port 81/tcp is not open on any node: no node is on a network with 10.9.9.9" == warning
    assert [] == list(listening.bind_warnings(spec(publish_add=ports), [api.Node()])), (
        "the node reports no subnets"
    )
