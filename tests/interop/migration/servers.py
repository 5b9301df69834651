"""Docker hosts with the usual paths, on which the migration guide's commands run verbatim."""

import contextlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from swarmd.cli.node_log import log_path
from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.manual.doc_page import DocPage
from tests.support.network.networks import Lan
from tests.support.nodes.cluster import RealNode

_SETUP = """
mount -t tmpfs -o mode=755 run /run
mount -t tmpfs -o mode=755 lib /var/lib
ln -s "$0/docker.sock" /run/docker.sock
ln -s "$0/data" /var/lib/docker
"""


class Server(RealNode):
    """A host with its own name, /run and /var/lib."""

    def __init__(self, name: str, engine: DockerHost) -> None:
        super().__init__()
        self.name, self.engine, self.address = name, engine, engine.host.address
        self.environment |= {
            "PATH": f"{Path(sys.executable).parent}:{self.environment['PATH']}",
            "SWARMD_LISTEN_CONTROL_API": str(self.socket),
            "SWARMD_NETWORKS": "auto",
            "SWARMD_STATE_DIR": str(self.state_dir),
        }

    def sh(self, command: str, stdin: str = "", status: int = 0) -> str:
        """Run a shell command and return its output. `systemctl` is emulated."""
        if match := re.fullmatch(r"systemctl (start|stop) docker.service.*", command):
            getattr(self.engine, match[1])()
            return ""
        if re.fullmatch(r"systemctl (enable|disable) swarmd", command):
            return ""
        result = subprocess.run(
            self.engine.nsenter_command("sh", "-ec", command),
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=240,
            check=False,
        )
        output = result.stdout + result.stderr
        assert status == result.returncode, f"{self.name}: {command}: {output}"
        return output

    @property
    def log(self) -> str:
        path = log_path(StateDir(self.state_dir))
        return path.read_text(errors="replace") if path.exists() else ""


@contextlib.contextmanager
def server(net: Lan, name: str) -> Iterator[Server]:
    with docker_host(net, f"{_SETUP}hostname {name}") as engine, Server(name, engine) as host:
        yield host


class Guide:
    """The steps of the guide, for a manager and its workers."""

    def __init__(self, manager: Server, *workers: Server) -> None:
        self.manager, self.workers = manager, workers
        self._sections = DocPage("cluster/from-docker-swarm.md").text.split("\n## ")

    def run(
        self, on: Server, step: int, block: int, host: Server | None = None, **values: str
    ) -> str:
        return "".join(map(on.sh, self.lines(step, block, host or on, **values)))

    def lines(self, step: int, block: int, host: Server, **values: str) -> list[str]:
        """Return a code block of a step. The commands of its way back count as further blocks."""
        text = self._sections[step]
        blocks = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
        blocks += re.findall(r"`([^`\n]+)`", text.partition("**Way back:**")[2])
        script = blocks[block].replace("ADDRESS", self.manager.address)
        for placeholder, value in {"HOST": host.name, **values}.items():
            script = script.replace(placeholder, value)
        if "TOKEN" in script:
            token = self.manager.ctl("cluster", "join-token", "-q", "worker").stdout.strip()
            script = script.replace("TOKEN", token)
        return script.splitlines()

    def preview(self) -> str:
        return self.run(self.manager, 1, 1)

    def replace_manager(self) -> None:
        for line in self.lines(2, 0, self.manager)[: None if self.workers else -2]:
            self.manager.sh(line)

    def restore_manager(self) -> None:
        self.run(self.manager, 2, 1)

    def pair_workers(self) -> None:
        for worker in self.workers:
            self.run(worker, 3, 0)
            self.run(self.manager, 3, 1, worker)

    def unpair_workers(self) -> None:
        for worker in self.workers:
            self.run(self.manager, 3, 2, worker)
            self.run(worker, 3, 3)

    def move_networks(self) -> None:
        self.run(self.manager, 4, 0)

    def move_networks_back(self) -> None:
        self.run(self.manager, 4, 1)

    def convert_hosts(self) -> None:
        for host in (*self.workers, self.manager):
            self.run(self.manager, 5, 0, host)
            self.run(host, 5, 1)

    def pair_engines_again(self) -> None:
        for host in (*self.workers, self.manager):
            self.run(host, 5, 2)
            self.run(self.manager, 5, 5, host)

    def rejoin_docker(self, worker: Server, old_id: str, service: str) -> None:
        self.run(worker, 5, 3, TOKEN=self.manager.engine.token())
        self.run(self.manager, 5, 4, OLD_ID=old_id, NEW_ID=worker.engine.node_id, SERVICE=service)

    def run_container(self, host: Server, network: str, image: str) -> str:
        return host.sh("\n".join(self.lines(7, 0, host, NETWORK=network, IMAGE=image))).split()[-1]
