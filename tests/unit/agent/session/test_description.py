"""Tests for building the node description."""

import os

import pytest

import swarmd
from swarmd import api
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError
from tests.support.faults.descriptors import no_descriptors
from workers.agent.session.description import Describer


async def no_engines(description: api.NodeDescription) -> None:
    pass


async def test_description_matches_the_host() -> None:
    description = await Describer(NodeConfig(hostname="h"), no_engines).describe()
    uname = os.uname()
    assert ("h", "linux", uname.machine) == (
        description.hostname,
        description.platform.os,
        description.platform.architecture,
    )
    assert 0 == description.resources.nano_cpus % 1_000_000_000
    assert description.resources.nano_cpus > 0
    assert description.resources.memory_bytes > 1 << 20
    assert swarmd.__version__ == description.engine.engine_version


async def test_generic_resources_come_from_the_flag() -> None:
    config = NodeConfig(hostname="h", generic_node_resources="fpga=2,gpu=A,gpu=B")
    description = await Describer(config, no_engines).describe()
    assert 3 == len(description.resources.generic)


def test_invalid_generic_resources_are_rejected() -> None:
    config = NodeConfig(hostname="h", generic_node_resources="gpu")
    with pytest.raises(CannotBootError, match="--generic-node-resources gpu"):
        Describer(config, no_engines)


async def test_description_is_stable() -> None:
    describer = Describer(NodeConfig(hostname="h"), no_engines)
    assert await describer.describe() == await describer.describe()


async def test_description_survives_a_shortage_of_descriptors() -> None:
    describer = Describer(NodeConfig(hostname="h", store="sqlite"), no_engines)
    before = await describer.describe()
    with no_descriptors():
        assert before == await describer.describe()
