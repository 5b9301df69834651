"""Real nodes in separate network namespaces."""

import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from swarmd import api
from tests.support.network.networks import Host, Lan, NetNode
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from workers.agent.executors.supervisor.isolation import cgroup_mount

SERVER = """
import socket, sys
server = socket.create_server(("", int(sys.argv[1])), family=socket.AF_INET6, dualstack_ipv6=True)
while True:
    server.accept()[0].close()
"""
CLIENT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 1.5)"


def sh(host: Host, script: str, stdin: str = "") -> str:
    command = host.enter("sh", "-ec", script)
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


def connects(host: Host, address: str, port: int, cgroup: Path | None = None) -> bool:
    join = ("sh", "-ec", f'echo 0 >{cgroup}/cgroup.procs; exec "$@"', "-") if cgroup else ()
    command = host.enter(*join, sys.executable, "-Sc", CLIENT, address, str(port))
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


@dataclass
class Cluster:
    net: Lan
    nodes: list[NetNode]
    outsider: Host

    def ctl(self, *args: str) -> None:
        result = self.nodes[0].ctl(*args)
        assert result.returncode == 0, result.stderr

    def create(self, name: str, node: int, *args: str) -> None:
        placement = f"--constraint=node.id=={self.nodes[node].id}"
        flags = (f"--name={name}", "--detach", "--restart-condition=none", placement)
        self.ctl("service", "create", *flags, *args)

    def serve(self, name: str, node: int, port: int, *flags: str) -> None:
        self.create(name, node, *flags, "host", sys.executable, "-Sc", SERVER, str(port))
        wait(lambda: connects(self.nodes[node].host, "127.0.0.1", port), name)

    def task(self, name: str) -> api.Task:
        tasks = self.nodes[0].tasks()
        return next(task for task in tasks if task.service_annotations.name == name)

    def address(self, name: str) -> str:
        return self.task(name).networks[-1].addresses[0].partition("/")[0]

    def reaches(self, name: str, address: str, port: int) -> bool:
        """Connect from the cgroup of a service's task."""
        task = self.task(name)
        node = next(node for node in self.nodes if node.id == task.node_id)
        (base,) = (path for path in node.cgroups() if path.is_relative_to(cgroup_mount()))
        assert (base / task.id).is_dir()
        return connects(node.host, address, port, base / task.id)


def recipe(language: str) -> str:
    text = (ROOT / "docs/reference/ports.md").read_text()
    block = re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)[0]
    return block.replace("NODE_SUBNET", "10.0.0.0/24")
