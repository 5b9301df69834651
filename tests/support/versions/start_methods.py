"""The documented ways to start a node, and a count of its programs that uses only /proc."""

import os
import signal
import subprocess
import sys

import psutil

from tests.support.nodes.cluster import wait
from tests.support.versions.unit_host import Host

_CONF = """\
[supervisord]
logfile={root}/sv.log
pidfile={root}/sv.pid
[supervisorctl]
serverurl=unix://{root}/sv.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[include]
files={root}/swarmd.conf
"""
_SOCKET = "[unix_http_server]\nfile={root}/sv.sock\n"
_PLUGIN = """
[rpcinterface:swarmd]
supervisor.rpcinterface_factory=workers.agent.executors.supervisor.plugin:make_interface
"""
_LIBRARY = """
import asyncio, pathlib, sys
from swarmd import NodeConfig
from swarmd.node import run_node

state, control = map(pathlib.Path, sys.argv[1:3])
config = NodeConfig(
    state_dir=state, listen_control_api=control, listen_remote_api=sys.argv[3], networks="off"
)
sys.exit(asyncio.run(run_node(config)))
"""
METHODS = ("run", "library", "start", "unit", "supervisord", "plugin")
"""The last two are the operator's supervisord, without and with swarmd's plugin."""


def start_under_supervisord(node, *, plugin=False, server=_SOCKET):
    """Start the node under the operator's supervisord, which may be running already."""
    root = node.root / ("plugin" if plugin else "plain")
    conf = root / "sv.conf"
    command = ["supervisor.supervisorctl", "-c", str(conf), "start", "swarmd"]
    if not root.exists():
        root.mkdir()
        addresses = [f"--listen-control-api={node.socket}", f"--listen-remote-api={node.remote}"]
        snippet = node.swarmd("supervisord-config", *addresses, "--networks=off")
        assert snippet.returncode == 0, snippet.stderr
        (root / "swarmd.conf").write_text(snippet.stdout)
        conf.write_text((_CONF + server).format(root=root) + (_PLUGIN if plugin else ""))
        command = ["supervisor.supervisord", "-c", str(conf)]
    node._run_command([sys.executable, "-m", *command]).check_returncode()
    node.wait_ready()


class AnyStart(Host):
    """A node whose options are in a file. It has a unit once that has been used."""

    def __init__(self):
        super().__init__()
        self.settings = self.root / "swarmd.toml"
        self.settings.write_text(
            f'listen-control-api = "{self.socket}"\nlisten-remote-api = "{self.remote}"\n'
            'networks = "off"\n'
        )
        del self.environment["SWARMD_NETWORKS"]
        self.conf.write_text(
            self.conf.read_text().replace("swarmd run", f"swarmd run --config={self.settings}")
        )
        self._unit_path, self.environment["PATH"] = self.environment["PATH"], os.environ["PATH"]
        self._method = ""

    def argv(self, command="run", *options):
        return [
            f"{self.root}/current/bin/swarmd",
            command,
            f"--state-dir={self.state_dir}",
            *options,
        ]

    def begin(self, method):
        if method == "run":
            self._spawn(self.argv("run", f"--config={self.settings}"))
        elif method == "library":
            self._spawn([sys.executable, "-c", _LIBRARY, self.state_dir, self.socket, self.remote])
        elif method == "unit":
            self.environment["PATH"] = self._unit_path
            assert self.systemctl("start") == 0, self.journal
        elif method != "start":
            start_under_supervisord(self, plugin=method == "plugin")
        elif self._method in ("supervisord", "plugin"):  # That supervisord has the options.
            self.succeed("start")
        else:
            self.succeed("start", f"--config={self.settings}")
        self._method = method
        self.wait_ready()

    def end(self):
        """Stop the node and leave its programs running."""
        if self._method in ("run", "library"):
            os.kill(self.pid, signal.SIGINT)
            assert self.wait_exit() == 0, self.log
        else:
            self.succeed("stop")

    def _spawn(self, argv):
        with self.log_path.open("ab") as log:
            self._foreground.append(
                subprocess.Popen(argv, env=self.environment, stdout=log, stderr=log)
            )


def idle_command(node, name):
    """Return a command that `copies` finds."""
    return sys.executable, "-ISc", "import time; time.sleep(999)", str(node.root / name)


def copies(node, name):
    """Return the PIDs of a program whose last argument is a file with this name."""
    return {
        process.pid
        for process in psutil.process_iter(["cmdline"], ad_value=[])
        if (process.info["cmdline"] or [])[-1:] == [str(node.root / name)]
    }


def start_program(node, name):
    """Start a program with the daily command, and return its PID."""
    result = node.ctl("start", name, "--", *idle_command(node, name))
    assert result.returncode == 0, result.stderr
    (pid,) = copies(node, name)
    return pid


def wait_replaced(node, name, old):
    """Wait for a new process, and check that it is the only one."""
    wait(lambda: copies(node, name) - set(old), f"a new process of {name}")
    (pid,) = copies(node, name)
    return pid
