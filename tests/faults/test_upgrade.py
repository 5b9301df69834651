"""Upgrades and rollbacks keep existing tasks running and can start new ones."""

import os
import signal
from collections.abc import Iterator

import pytest

from tests.support.consistency.quorum import join_environment, skip_reason
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    LAST_RELEASE,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


@pytest.fixture
def node() -> Iterator[UpgradableNode]:
    with UpgradableNode() as upgradable:
        yield upgradable


def scale(node: UpgradableNode, service: str, replicas: int) -> None:
    result = node.ctl("service", "update", "--replicas", str(replicas), service)
    assert 0 == result.returncode, result.stdout + result.stderr


def test_upgrade_and_rollback_keep_tasks(node: UpgradableNode) -> None:
    source = check_out(LAST_RELEASE, node.root / "released")
    old_release, new_release = (
        install_release(source, node.root / "before"),
        install_release(ROOT, node.root / "now"),
    )
    node.use(old_release)
    node.start()
    assert node.runs(old_release)
    service = node.create_service("sleep", "10000", replicas=2)
    tasks = node.wait_running(service, 2)

    switch_release(node, new_release)
    scale(node, service, 3)
    assert tasks.items() <= node.wait_running(service, 3).items()
    os.kill(next(iter(tasks.values())), signal.SIGKILL)
    wait(lambda: not tasks.items() <= node.running(service).items(), "the exit to be reported")
    tasks = node.wait_running(service, 3)

    switch_release(node, old_release)
    scale(node, service, 4)
    assert tasks.items() <= node.wait_running(service, 4).items()
    tasks = node.running(service)

    switch_release(node, new_release)
    assert tasks == node.wait_running(service, 4)


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or "")
def test_mixed_version_managers_form_a_quorum(node: UpgradableNode) -> None:
    source = check_out(LAST_RELEASE, node.root / "released")
    old_release, new_release = (
        install_release(source, node.root / "before"),
        install_release(ROOT, node.root / "now"),
    )
    with UpgradableNode() as other:
        node.use(old_release)
        node.start()
        other.use(new_release)
        other.environment |= join_environment(node)
        other.start()
        service = node.create_service("sleep", "10000", replicas=2)
        tasks = other.wait_running(service, 2)

        switch_release(node, new_release)
        switch_release(other, old_release)
        scale(node, service, 4)
        assert tasks.items() <= other.wait_running(service, 4).items()
        scale(other, service, 6)
        assert tasks.items() <= node.wait_running(service, 6).items()
