"""A host is upgraded from the last release, and goes back: tasks notice nothing, new ones start."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import wait
from tests.support.paths import ROOT
from tests.support.quorum import join_environment, skip_reason
from tests.support.releases import RELEASED, UpgradableNode, check_out, install_release

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


@pytest.fixture
def node() -> Iterator[UpgradableNode]:
    with UpgradableNode() as made:
        yield made


def switch_release(node: UpgradableNode, release: Path) -> None:
    node.use(release)
    done = node.swarmd("restart")
    assert 0 == done.returncode, done.stdout + done.stderr
    assert node.runs(release)


def scale(node: UpgradableNode, service: str, replicas: int) -> None:
    done = node.ctl("service", "update", "--replicas", str(replicas), service)
    assert 0 == done.returncode, done.stdout + done.stderr


def test_a_node_is_upgraded_from_the_last_release_and_taken_back(node: UpgradableNode) -> None:
    old = check_out(RELEASED, node.root / "released")
    before, now = (
        install_release(old, node.root / "before"),
        install_release(ROOT, node.root / "now"),
    )
    node.use(before)
    node.start()
    assert node.runs(before)
    service = node.create_service("sleep", "10000", replicas=2)
    tasks = node.wait_running(service, 2)

    switch_release(node, now)
    scale(node, service, 3)
    assert tasks.items() <= node.wait_running(service, 3).items()
    os.kill(next(iter(tasks.values())), signal.SIGKILL)
    wait(lambda: not tasks.items() <= node.running(service).items(), "that its end is seen")
    tasks = node.wait_running(service, 3)

    switch_release(node, before)
    scale(node, service, 4)
    assert tasks.items() <= node.wait_running(service, 4).items()
    tasks = node.running(service)

    switch_release(node, now)
    assert tasks == node.wait_running(service, 4)


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or "")
def test_managers_of_two_releases_are_one_quorum_whichever_is_newer(node: UpgradableNode) -> None:
    old = check_out(RELEASED, node.root / "released")
    before, now = (
        install_release(old, node.root / "before"),
        install_release(ROOT, node.root / "now"),
    )
    with UpgradableNode() as other:
        node.use(before)
        node.start()
        other.use(now)
        other.environment |= join_environment(node)
        other.start()
        service = node.create_service("sleep", "10000", replicas=2)
        tasks = other.wait_running(service, 2)

        switch_release(node, now)
        switch_release(other, before)
        scale(node, service, 4)
        assert tasks.items() <= other.wait_running(service, 4).items()
        scale(other, service, 6)
        assert tasks.items() <= node.wait_running(service, 6).items()
