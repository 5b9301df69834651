"""Fixtures for fault tests that run real nodes."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.faults.disks import tmpfs_mounts
from tests.support.nodes.cluster import RealNode


@pytest.fixture
def mount() -> Iterator[Callable[[str], Path]]:
    """Provide a function that mounts a tmpfs for the duration of the test."""
    with tmpfs_mounts() as tmpfs:
        yield tmpfs


@pytest.fixture
def node(mount: object) -> Iterator[RealNode]:
    """Provide a stopped node. It depends on `mount` so that it is torn down before its disk."""
    with RealNode() as real_node:
        yield real_node
