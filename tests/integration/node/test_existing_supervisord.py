"""Run a node under an existing supervisord, using the output of `swarmd supervisord-config`."""

import sys

from tests.support.nodes.cluster import RealNode
from tests.support.versions.start_methods import start_under_supervisord


def test_node_runs_under_existing_supervisord() -> None:
    with RealNode() as node:
        del node.environment["SWARMD_NETWORKS"]  # `swarmd start` rejects options in this setup
        start_under_supervisord(node)
        service = node.create_service("sleep", "1000")
        tasks = node.wait_running(service, 1)

        old_pid = node.pid
        restarted = node.swarmd("restart")
        assert "swarmd is ready" in restarted.stdout, restarted.stderr
        assert old_pid != node.pid
        assert tasks == node.wait_running(service, 1)
        assert "node is ready" in node.swarmd("logs").stdout
        assert "swarmd is stopped\n1 process is still running" in node.swarmd("stop").stdout
        assert not node.pid  # supervisord does not restart it
        plain_start = [sys.executable, "-m", "swarmd", "start", f"--state-dir={node.state_dir}"]
        started = node._run_command(plain_start)
        assert "swarmd is ready" in started.stdout, started.stderr
        assert not (node.state_dir / "supervisord.conf").exists()  # no second supervisord
