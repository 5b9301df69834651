"""Services stored by 0.2.0 restart immediately, and pins survive a downgrade."""

import os
import signal

import pytest

from swarmd.api.task_labels import TaskLabel
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def test_service_from_0_2_0_restarts_at_once_and_keeps_its_pin():
    with UpgradableNode("--hostname=one") as node:

        def ctl(command):
            result = node.ctl(*command.split())
            assert result.returncode == 0, result.stderr
            return result.stdout

        old = install_release(check_out("1ac778c", node.root / "source"), node.root / "old")
        new = install_release(ROOT, node.root / "new")
        node.use(old)
        node.start()
        db = ctl(
            "service create -d --name db --restart-condition on-failure host sleep 999"
        ).strip()
        before = node.wait_running(db, 1)

        switch_release(node, new)
        os.kill(*before.values(), signal.SIGKILL)
        running = node.wait_running(db, 1, exclude=before)
        (task,) = (task for task in node.tasks(db) if task.id in running)
        assert float(task.annotations.labels[TaskLabel.RESTART_DELAY.key]) == 0
        ctl("service update -d --pin db")

        switch_release(node, old)
        assert node.running(db) == running
        ctl("service scale -d db=0")
        wait(lambda: not node.tasks(db), "the removal of all tasks")

        switch_release(node, new)
        ctl("node drain one")
        ctl("service scale -d db=1")
        wait(lambda: "pinned to one (drained)" in ctl("service ps db"), "the explanation")
