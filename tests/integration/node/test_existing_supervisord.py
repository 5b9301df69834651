"""Run a node under an existing supervisord, using the output of `swarmd supervisord-config`."""

import subprocess
import sys
from pathlib import Path

from tests.support.cluster import RealNode, wait

CONF = """\
[supervisord]
logfile={root}/sv.log
pidfile={root}/sv.pid
[unix_http_server]
file={root}/sv.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[include]
files={root}/conf.d/*.conf
"""


def test_node_runs_under_existing_supervisord() -> None:
    with RealNode() as node:
        del node.environment["SWARMD_NETWORKS"]  # `swarmd start` rejects options in this setup
        snippet = node.swarmd("supervisord-config", *_options(node))
        assert 0 == snippet.returncode, snippet.stderr
        (node.root / "conf.d").mkdir()
        (node.root / "conf.d" / "swarmd.conf").write_text(snippet.stdout)
        conf = node.root / "sv.conf"
        conf.write_text(CONF.format(root=node.root))
        _start_supervisord(node, conf)
        wait(node.is_ready, "ready")
        service = node.create_service("sleep", "1000")
        tasks = node.wait_running(service, 1)

        old_pid = node.pid
        restarted = node.swarmd("restart")
        assert "swarmd is ready" in restarted.stdout, restarted.stderr
        assert old_pid != node.pid
        assert tasks == node.wait_running(service, 1)
        assert "node is ready" in node.swarmd("logs").stdout
        assert "swarmd is stopped\n1 task is still running" in node.swarmd("stop").stdout
        assert not node.pid  # supervisord does not restart it
        plain_start = [sys.executable, "-m", "swarmd", "start", f"--state-dir={node.state_dir}"]
        started = node._run_command(plain_start)
        assert "swarmd is ready" in started.stdout, started.stderr
        assert not (node.state_dir / "supervisord.conf").exists()  # no second supervisord


def _options(node: RealNode) -> list[str]:
    addresses = [f"--listen-control-api={node.socket}", f"--listen-remote-api={node.remote}"]
    return [*addresses, "--networks=off"]


def _start_supervisord(node: RealNode, conf: Path) -> None:
    command = [sys.executable, "-m", "supervisor.supervisord", "-c", str(conf)]
    subprocess.run(command, env=node.environment, cwd="/", check=True, capture_output=True)
