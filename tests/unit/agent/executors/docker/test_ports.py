"""Tests for converting host-mode ports to and from the Engine API format."""

from typing import Any

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors.docker import ports
from workers.agent.executors.errors import RejectedError

HOST = api.PortConfig.PublishMode.HOST
UDP = api.PortConfig.Protocol.UDP


def make_task(*port_fields: dict[str, Any]) -> api.Task:
    configs = [api.PortConfig(**{"publish_mode": HOST, **port}) for port in port_fields]
    return builders.task(endpoint={"ports": configs})


def test_port_bindings() -> None:
    web = make_task(
        {"target_port": 80, "published_port": 8080},
        {"target_port": 80, "published_port": 8081},
        {"target_port": 53, "protocol": UDP},
    )
    assert {
        "80/tcp": [{"HostPort": "8080"}, {"HostPort": "8081"}],
        "53/udp": [{"HostPort": ""}],
    } == ports.bindings(web, "default")


def test_host_network_needs_no_bindings() -> None:
    assert {} == ports.bindings(make_task({"target_port": 80, "published_port": 80}), "host")


@pytest.mark.parametrize(
    ("port", "network", "reason"),
    [
        (
            {"target_port": 80, "publish_mode": 0},
            "default",
            "ports: 80 is published by the ingress",
        ),
        ({"target_port": 0}, "default", "ports: 0:0 is not a valid port"),
        ({"target_port": 65536}, "default", "ports: 0:65536 is not a valid port"),
        ({"target_port": 80}, "none", "ports: 80 cannot be published on network none"),
        ({"target_port": 80, "published_port": 81}, "host", "ports: on the host's network 80"),
    ],
)
def test_invalid_port_is_rejected(port: Any, network: str, reason: str) -> None:
    with pytest.raises(RejectedError) as caught:
        ports.bindings(make_task(port), network)
    assert str(caught.value).startswith(reason)


def test_status_deduplicates_and_names_ports() -> None:
    port_map = {
        "80/tcp": [
            {"HostIp": "0.0.0.0", "HostPort": "32768"},
            {"HostIp": "::", "HostPort": "32768"},
        ],
        "53/udp": None,
        "9/tcp": [{"HostIp": "", "HostPort": "9"}],
    }
    status = ports.to_status(make_task({"target_port": 80, "name": "http"}), port_map)
    expected = api.PortConfig(name="http", target_port=80, published_port=32768, publish_mode=HOST)
    assert [expected] == list(status.ports)
