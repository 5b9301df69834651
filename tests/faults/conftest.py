"""Real nodes for the tests here; each leaves nothing behind."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.cluster import RealNode
from tests.support.disks import tmpfs_mounts


@pytest.fixture
def mount() -> Iterator[Callable[[str], Path]]:
    """`disks.mounting`, until the test is over."""
    with tmpfs_mounts() as tmpfs:
        yield tmpfs


@pytest.fixture
def node(mount: object) -> Iterator[RealNode]:
    """One that nothing of runs yet; it ends before the disk that the test may put it on."""
    with RealNode() as made:
        yield made
