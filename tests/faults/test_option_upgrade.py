"""Service options across an upgrade, a downgrade and mixed releases."""

import re
from pathlib import Path

import pytest

from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def umasks(tasks: dict[str, int]) -> list[str]:
    statuses = "".join(Path(f"/proc/{pid}/status").read_text() for pid in tasks.values())
    return sorted(re.findall(r"Umask:\s+(\d+)", statuses))


def test_stored_options_do_not_restart_tasks() -> None:
    with UpgradableNode() as node:
        old = install_release(check_out("1ac778c", node.root / "source"), node.root / "old")
        node.use(old)
        node.start()
        service = node.create_service("sleep", "10000", replicas=1)
        original = node.wait_running(service, 1)

        def update(*flags: str) -> str:
            result = node.ctl("service", "update", "--update-monitor=1s", *flags, service)
            assert result.returncode == 0, result.stderr
            return result.stderr

        # 0.2.0 accepts both labels, and applies neither to the running task.
        update("--label-add=swarmd.umask=027", "--label-add=swarmd.stopasgroup=maybe")
        switch_release(node, install_release(ROOT, node.root / "new"))
        assert 'Warning: invalid swarmd.stopasgroup "maybe"' in update("--replicas=2")
        scaled = node.wait_running(service, 2)
        assert original.items() <= scaled.items()
        assert ["0022", "0027"] == umasks(scaled)

        update("--umask=077")
        replaced = node.wait_running(service, 2)
        assert ["0077", "0077"] == umasks(replaced)

        switch_release(node, old)
        update("--replicas=3")
        assert replaced.items() <= node.wait_running(service, 3).items()


def test_stack_with_a_newer_option_is_not_deployed_to_an_older_manager() -> None:
    with UpgradableNode() as node:
        node.use(install_release(check_out("0b20e5c0", node.root / "source"), node.root / "old"))
        node.run()
        file = node.root / "shop.yml"
        file.write_text("services: {db: {image: host, command: a, x-swarmd: {stop_command: b}}}")
        result = RealNode.ctl(node, "stack", "deploy", "--detach", "-c", str(file), "shop")
        assert "swarmd.stop-command needs swarmd 0.5.0 on every manager" in result.stderr
        assert (result.returncode, node.ctl("service", "ls", "-q").stdout) == (1, "")
