"""What an unprivileged task and a worker can do to a manager."""

import os
import subprocess
import sys

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode, wait
from tests.support.versions.releases import RELEASES, check_out

ACCESS = """
for path; do if test -r "$path" || test -w "$path"; then echo open; else echo closed; fi; done
"""
WORKER = """
import asyncio, sys
from pathlib import Path
from swarmd import Node, NodeConfig
state, address, token = sys.argv[1:]
config = NodeConfig(
    state_dir=Path(state), hostname="w\\0", join_addr=address, join_token=token, networks="off",
    listen_control_api=Path(state, "control.sock"), engine_addr=("supervisor://",),
)
async def main():
    node = Node(config)
    await node.start()
    await node.err()
asyncio.run(main())
"""


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
def test_task_cannot_use_the_nodes_sockets_or_state():
    with RealNode("--engine-addr=supervisor://") as node:
        node.root.chmod(0o755)
        node.run()
        node.wait_running(node.create_service("sleep", "1000"), 1)
        files = node.root.rglob("*")
        paths = [path for path in files if path.is_socket() or path.suffix in (".key", ".db")]
        assert node.socket in paths
        assert {".key", ".db"} <= {path.suffix for path in paths}
        flags = ("-d", "--name=probe", "--user=65534", "--restart-condition=none")
        command = ("sh", "-c", ACCESS, "-", str(node.root), *map(str, paths))
        assert 0 == node.ctl("service", "create", *flags, "host", *command).returncode

        def answers() -> list[str]:
            return node.ctl("service", "logs", "--raw", "probe").stdout.split()

        wait(lambda: len(answers()) > len(paths), "the probe")
        assert ["open", *["closed"] * len(paths)] == answers()


def test_invalid_hostname_of_a_worker_does_not_stop_alerts(tmp_path):
    alerts = tmp_path / "alerts"
    alerts.touch()
    with RealNode("--engine-addr=supervisor://") as manager, RealNode() as worker:
        manager.run()
        pid = manager.worker_pid("manager")
        manager.ctl("cluster", "update", f"--alert-command=cat >>{alerts}")
        (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
        args = (str(worker.state_dir), manager.remote, cluster.root_ca.join_tokens.worker)
        command = (sys.executable, "-c", WORKER, *args)
        source = check_out(RELEASES["0.5.0"], tmp_path / "old")  # its API accepts any hostname
        with subprocess.Popen(
            command, env=worker.environment | {"PYTHONPATH": str(source)}, cwd=source
        ) as process:
            try:
                wait(lambda: "degraded" in manager.ctl("node", "ls").stdout.lower(), "a join")
            finally:
                worker.kill_all()
                process.kill()
        wait(lambda: "node.down" in alerts.read_text(), "the alert", 120)
        assert pid == manager.worker_pid("manager")
