"""A short node lifecycle through the installed commands, beside an application's `workers` package.

deploy/test-versions runs this file against the wheel, so no node starts from the source tree.
"""

import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import docker
import pytest

from swarmd.cli.supervisord import write_conf
from swarmd.state.state_dir import StateDir
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(300)

COMMANDS = Path(sys.executable).parent
TASK = """\
import signal, workers
print("task of", workers.OWNER, flush=True)
signal.pause()
"""
EMBEDDING_PROGRAM = """\
import asyncio, sys
from pathlib import Path
from swarmd import Node, NodeConfig
import workers

async def main(state_dir, socket, remote):
    node = Node(
        NodeConfig(
            state_dir=Path(state_dir), listen_control_api=Path(socket), listen_remote_api=remote
        )
    )
    await node.start()
    await node.wait_ready()
    print("ready in", workers.OWNER, flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await node.stop()

asyncio.run(main(*sys.argv[1:]))
"""


class ApplicationNode(RealNode):
    """A node whose working directory and PYTHONPATH contain another `workers` package."""

    def __init__(self) -> None:
        super().__init__()
        self.application = self.root / "application"
        (self.application / "workers").mkdir(parents=True)
        (self.application / "workers/__init__.py").write_text('OWNER = "the application"\n')
        (self.application / "task.py").write_text(TASK)
        self.environment["PYTHONPATH"] = str(self.application)

    def succeed(self, command: str, *arguments: str) -> str:
        """Run an installed command, and return its output."""
        result = subprocess.run(
            [COMMANDS / command, *arguments],
            env=self.environment,
            cwd=self.application,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert 0 == result.returncode, result.stdout + result.stderr
        return result.stdout

    def control_node(self, command: str, *options: str) -> str:
        return self.succeed("swarmd", *self.argv(command, *options)[3:])

    def run_application(self, *flags: str) -> dict[str, int]:
        """Create a service from the application's directory, and return its running task."""
        self.succeed(
            *("swarmctl", "service", "create", "--name=app", "--timeout=60", "--artifact=."),
            *("--health-cmd=true", "--health-interval=200ms", "--update-monitor=100ms", *flags),
            *("host", sys.executable, "task.py"),
        )
        logs = ("swarmctl", "service", "logs", "--raw", "app")
        wait(lambda: self.succeed(*logs) == "task of the application\n", "the task's output")
        assert [""] == [task.status.err for task in self.tasks()]  # a restart would hide a failure
        return self.wait_running("", 1)


@pytest.fixture
def node() -> Iterator[ApplicationNode]:
    with ApplicationNode() as node:
        yield node


def test_start_deploy_restart_and_stop(node):
    engine_api, metrics = f"unix://{node.root}/engine.sock", f"127.0.0.1:{free_port()}"
    node.control_node("start", f"--listen-engine-api={engine_api}", f"--listen-metrics={metrics}")
    tasks = node.run_application("--env=PYTHONPATH=/srv/app", "--node-loss=at-most-one")
    assert "/srv/app\n" == node.succeed("swarmctl", "exec", "app", "printenv", "PYTHONPATH")

    with docker.APIClient(engine_api) as client:
        assert ["app"] == [service["Spec"]["Name"] for service in client.services()]
    with urllib.request.urlopen(f"http://{metrics}/metrics") as response:
        assert b"swarm_manager_leader 1" in response.read()

    node.control_node("restart")
    assert tasks == node.settled()
    assert "No problems: 1 program running" in node.control_node("status")
    node.control_node("stop", "--tasks")
    wait(lambda: not node.processes(), "all processes to exit")
    assert "Traceback" not in node.control_node("logs")


def test_systemd_unit_loads_the_plugin(node):
    options = {"LISTEN_CONTROL_API": node.socket, "LISTEN_REMOTE_API": node.remote}
    write_conf(StateDir(node.state_dir), {f"SWARMD_{k}": str(v) for k, v in options.items()})
    start = [COMMANDS / "swarmd", "unit", "start", COMMANDS / "supervisord", "--configuration"]
    with node.log_path.open("w") as log:  # supervisord would keep a pipe open
        status = subprocess.call(
            [*start, node.state_dir / "supervisord.conf"], env=node.environment, stderr=log
        )
    assert 0 == status, node.log
    assert node.is_ready()


def test_embedded_node_runs_the_application(node):
    program = node.application / "program.py"
    program.write_text(EMBEDDING_PROGRAM)
    with subprocess.Popen(
        [sys.executable, program, node.state_dir, node.socket, node.remote],
        env=node.environment,
        cwd=node.application,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert "ready in the application\n" == process.stdout.readline()
        node.run_application()
    assert 0 == process.returncode


def test_simulation_runs_in_a_process_pool(node):
    assert "2 seeds" in node.succeed("swarmd", "chaos", "--seeds=2", "--jobs=2", "--duration=1s")
