"""Tests for converting Docker Engine information to a node description."""

from typing import Any

from swarmd import api
from swarmd.rules.scheduling import resources
from workers.agent.executors.docker.description import describe, from_info

INFO: dict[str, Any] = {
    "ServerVersion": "20.10",
    "Labels": ["rack=r1", "odd", "a=b=c"],
    "Plugins": {
        "Volume": ["local"],
        "Network": ["bridge", "host", "overlay", "null", "macvlan"],
        "Authorization": None,
        "Log": ["json-file"],
    },
    "GenericResources": [
        {"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}},
        {"DiscreteResourceSpec": {"Kind": "fpga", "Value": 2}},
    ],
}
MANAGED = [
    {
        "Name": "nfs:latest",
        "Enabled": True,
        "Config": {"Interface": {"Types": ["docker.volumedriver/1.0", "other.x/1"]}},
    },
    {
        "Name": "off:latest",
        "Enabled": False,
        "Config": {"Interface": {"Types": ["docker.logdriver/1.0"]}},
    },
    {"Name": "no:latest", "Enabled": True, "Config": {"Interface": {"Types": None}}},
]


def make_description(*generic: api.GenericResource) -> api.NodeDescription:
    description = api.NodeDescription(resources=api.Resources(generic=generic))
    describe(description, from_info(INFO, MANAGED))
    return description


def test_version_and_labels() -> None:
    engine = make_description().engine
    assert ("20.10", {"rack": "r1", "a": "b=c"}) == (engine.engine_version, dict(engine.labels))


def test_only_usable_plugins_are_listed_in_order() -> None:
    assert [
        ("Engine", "docker"),
        ("Log", "json-file"),
        ("Network", "bridge"),
        ("Network", "host"),
        ("Network", "null"),
        ("Volume", "local"),
        ("Volume", "nfs:latest"),
    ] == [(plugin.type, plugin.name) for plugin in make_description().engine.plugins]


def test_node_resources_override_engine_resources() -> None:
    configured = resources.named("gpu", "mine")
    assert [configured, resources.discrete("fpga", 2)] == list(
        make_description(configured).resources.generic
    )
