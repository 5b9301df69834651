"""Ports that are open at one address of a node: what users write, the label, and who reads it."""

import click
import pytest

from swarmd import api
from swarmd.api import labels, listening, networks
from swarmd.ctl.commands.service.flags.ports import merge_ports


def spec(**flags: list[str]) -> api.ServiceSpec:
    made = api.ServiceSpec()
    merge_ports(made, flags)
    return made


def said(of: api.ServiceSpec) -> str:
    return of.annotations.labels.get(labels.LISTEN, "")


@pytest.mark.parametrize(
    ("given", "label"),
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
def test_publish_takes_an_address_or_an_interface(given: str, label: str):
    made = spec(publish_add=[given])
    assert label == said(made)
    assert made.endpoint.ports[0].target_port in (80, 5353)


@pytest.mark.parametrize(
    "given", ["999.1.1.1:8080:80", "host_ip=127.0.0.1,target=80", "127.0.0.1:80", "::1:8080:80"]
)
def test_what_is_no_place_is_refused(given: str):
    with pytest.raises(click.BadParameter):
        spec(publish_add=[given])


def test_a_port_that_is_published_no_more_leaves_the_label():
    made = spec(publish_add=["127.0.0.1:8080:80", "127.0.0.1:8081:81"])
    merge_ports(made, {"publish_rm": ["80"]})
    assert "8081/tcp=127.0.0.1" == said(made)
    merge_ports(made, {"publish_add": ["0.0.0.0:8081:81"]})
    assert "" == said(made), "open everywhere again"


def test_invalid_stored_address_is_read_as_loopback():
    assert {"80/tcp": "eth0", "81/tcp": "127.0.0.1"} == listening.read("80/tcp=eth0,81/tcp=, ")


def test_an_interface_means_its_addresses_on_each_node():
    own = {"eth0": ["10.0.0.1", "10.0.0.2"], "lo": ["127.0.0.1"]}
    assert ["10.0.0.1", "10.0.0.2"] == list(listening.addresses("eth0", own))
    assert [] == list(listening.addresses("eth7", own))
    assert ["127.0.0.1"] == list(listening.addresses("127.0.0.1", own))


def test_an_address_that_no_node_can_have_is_named():
    def node(kind: str, name: str) -> api.Node:
        made = api.Node()
        made.description.engine.plugins.add(type=kind, name=name)
        return made

    asked = ["10.0.0.9:80:80", "10.9.9.9:81:81", "127.0.0.1:82:82", "eth7:83:83"]
    ours, engine = node(networks.HOST_SUBNET, "10.0.0.0/24"), node("Network", "overlay")
    (sentence,) = listening.bind_warnings(spec(publish_add=asked), [ours])
    assert "port 81/tcp is open nowhere: no node is on a network with 10.9.9.9" == sentence
    first, *_ = listening.bind_warnings(spec(publish_add=asked), [ours, engine])
    assert "Docker Engine nodes open port 80/tcp on all addresses, not only on 10.0.0.9" == first
    assert [] == list(listening.bind_warnings(spec(publish_add=asked), [api.Node()])), (
        "it does not tell"
    )
