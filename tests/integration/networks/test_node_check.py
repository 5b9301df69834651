"""`node check` reports why its probes cannot start, and cleans up if it is terminated."""

import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT

OPTIONS = ("--networks=auto", "--engine-addr=supervisor://")
ERROR = "syntax error, unexpected keyword"


@pytest.fixture(scope="module")
def manager():
    """Provide the manager of a worker whose nft refuses all rules."""
    if not (nft := shutil.which("nft")):
        pytest.skip("not installed: nft")
    with (
        lan() as net,
        NetNode(net.host(), *OPTIONS) as manager,
        NetNode(net.host(), *OPTIONS) as worker,
    ):
        wrapper = worker.root / "nft"
        wrapper.write_text(
            f'#!/bin/sh\n[ -e "$0.broken" ] || exec {nft} "$@"\necho "{ERROR}" >&2; exit 1\n'
        )
        wrapper.chmod(0o755)
        worker.environment["PATH"] = f"{worker.root}:{worker.environment['PATH']}"
        manager.run()
        worker.join(manager.address, manager.worker_token)
        wrapper.with_suffix(".broken").touch()
        yield manager


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGHUP], ids=["TERM", "HUP"])
def test_check_names_the_error_and_cleans_up(manager, tmp_path, signum):
    argv = ["env", "--default-signal", sys.executable, "-m", "swarmd.ctl", "node", "check"]
    log = tmp_path / "stderr"
    with (
        log.open("w") as stderr,
        subprocess.Popen(argv, env=manager.environment, cwd=ROOT, stderr=stderr) as check,
    ):
        wait(lambda: ERROR in log.read_text(), "the reason")
        check.send_signal(signum)
    assert 128 + signum == check.returncode, log.read_text()
    for kind in ("service", "network"):
        assert "swarmd-check" not in manager.ctl(kind, "ls").stdout
