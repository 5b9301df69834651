"""The jobs of 0.8.0 get no extra start from an upgrade, a downgrade and a second upgrade."""

import json
import subprocess
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

SCHEDULED = ("nightly", "long")
JOBS = ("finished", "failed", *SCHEDULED)


class Project:
    """Jobs that append their name to a ledger, and then run the script with that name."""

    def __init__(self, node: UpgradableNode, directory: Path):
        self._node = node
        self._directory = directory
        directory.mkdir()
        services = {name: self._service(name) for name in JOBS}
        (directory / "compose.yml").write_text(json.dumps({"services": services}))

    def _service(self, name):
        script = f"cd {self._directory}; echo {name} >>ledger; . ./{name}"
        service = {"image": "host", "network_mode": "host", "command": ["sh", "-c", script]}
        service["deploy"] = {"mode": "replicated-job"}
        if name != "long":  # By default, 0.8.0 retries without a limit.
            service["deploy"]["restart_policy"] = {"condition": "none"}
        if name in SCHEDULED:
            service["x-swarmd"] = {"schedule": "@every 1000h"}
        return service

    def set_scripts(self, **scripts):
        for name, script in scripts.items():
            (self._directory / name).write_text(script)

    def run(self, line, status=0):
        """Run a command of the node's current release, and return its output."""
        program, *arguments = line.split()
        result = subprocess.run(
            [self._node.root / "current/bin" / program, *arguments],
            cwd=self._directory,
            env=self._node.environment
            | {
                "SWARMD_STATE_DIR": str(self._node.state_dir),
                "SWARM_SOCKET": str(self._node.socket),
            },
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert status in (None, result.returncode), f"{line}: {result.stdout}{result.stderr}"
        return result.stdout

    def starts(self):
        return Counter((self._directory / "ledger").read_text().split())

    def explain(self, name):
        return json.loads(self.run(f"swarmctl explain --format=json shop_{name}"))

    def wait_for(self, **outcomes):
        for name, expected in outcomes.items():
            wait(partial(self._has_outcomes, name, expected), f"the runs of {name}: {expected}")

    def _has_outcomes(self, name, expected):
        entries = self.explain(name)["service"].get("runs", {}).get("entries", [])
        return [run.get("outcome", "ACTIVE") for run in entries] == expected.split()

    def states(self):
        return [self.explain(name)["state"]["state"] for name in JOBS]


@pytest.mark.timeout(300)
def test_no_job_of_0_8_0_runs_twice(tmp_path):
    old = install_release(check_out(RELEASES["0.8.0"], tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shop = Project(node, tmp_path / "shop")
        shop.set_scripts(finished="true", failed="true", nightly="exit 4", long="exec sleep 1d")
        shop.run("swarmd deploy")
        shop.set_scripts(failed="exit 3")
        shop.run("swarmd restart shop_failed", 1)
        shop.run("swarmd restart shop_nightly", 1)
        shop.run("swarmctl service run --detach shop_long")
        starts = Counter([*JOBS, "failed"])
        wait(lambda: shop.starts() == starts, "the first runs")
        wait(lambda: shop.states() == ["complete", "failed", "failed", "running"], "the results")

        switch_release(node, new)
        shop.wait_for(finished="SUCCEEDED", failed="FAILED", nightly="FAILED", long="ACTIVE")
        assert shop.states() == ["complete", "failed", "failed", "running"]
        status = " ".join(shop.run("swarmd status", None).split())
        assert "2 of 4 programs have a problem: shop_failed, shop_nightly" in status
        assert shop.starts() == starts

        shop.run("swarmd stop --tasks")
        node.start()
        shop.wait_for(finished="SUCCEEDED", failed="FAILED", nightly="FAILED", long="INTERRUPTED")
        assert shop.states() == ["complete", "failed", "failed", "failed"]
        assert "interrupted" in shop.run("swarmd status", None)
        assert shop.starts() == starts

        switch_release(node, old)
        assert shop.states() == ["complete", "failed", "failed", "failed"]
        shop.set_scripts(failed="true", nightly="true")
        shop.run("swarmd restart shop_nightly")
        shop.run("swarmd restart shop_failed")
        starts.update(["nightly", "failed"])
        assert shop.starts() == starts

        switch_release(node, new)
        again = "FAILED SUCCEEDED"
        shop.wait_for(finished="SUCCEEDED", failed=again, nightly=again, long="INTERRUPTED")
        assert shop.states() == ["complete", "complete", "scheduled", "failed"]

        # An extra start would have happened by the end of this run.
        shop.set_scripts(long="true")
        shop.run("swarmd restart shop_long")
        starts.update(["long"])
        node.settled()
        assert shop.starts() == starts
        shop.run("swarmd status --check")
