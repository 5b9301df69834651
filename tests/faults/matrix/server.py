"""A node under supervisord with two programs, and the checks of every cell."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import grpc

from swarmd import api
from swarmd.errors import ExitStatus
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT

_PROGRAM = Path(__file__).with_name("program.py")


class Program:
    """A service with one task, a health check, a dynamic port and small logs."""

    def __init__(self, name: str, server: "Server") -> None:
        self.name = name
        self.directory = server.node.root / name
        self.directory.mkdir()
        os.mkfifo(self.directory / "input")
        self.replicas = 1
        self.doomed: set[int] = set()
        """The processes that an event must end. Any other one must survive."""
        result = server.manager.ctl(
            *("service", "create", f"--name={name}", "--detach", "--auto-port"),
            f"--constraint=node.id=={server.node.report['node_id']}",
            f"--health-cmd=test ! -e {self.directory}/sick",
            *("--health-interval=300ms", "--health-retries=2", "--log-opt=max-size=64k"),
            *("host", sys.executable, "-IS", str(_PROGRAM), str(self.directory)),
        )
        assert 0 == result.returncode, result.stderr
        self.id = result.stdout.split()[0]

    @property
    def started(self) -> set[int]:
        return {int(path.suffix[1:]) for path in self.directory.glob("started.*")}

    @property
    def pids(self) -> set[int]:
        return set(filter(is_alive, self.started))

    def doom(self) -> int:
        (pid,) = self.pids
        self.doomed.add(pid)
        return pid

    def runs_as_desired(self) -> bool:
        pids = self.pids
        return len(pids) == self.replicas and not pids & self.doomed

    def write(self, data: bytes) -> None:
        """Make the program print. This returns only if supervisord reads its output."""
        subprocess.run(
            ["dd", "status=none", "of=input"],
            input=data,
            cwd=self.directory,
            timeout=60,
            check=True,
        )


class Server:
    """The node that suffers the fault. `manager` is the same node, or one on a healthy host."""

    def __init__(self, node: RealNode, manager: RealNode) -> None:
        self.node = node
        self.manager = manager
        self.state_dir = StateDir(node.state_dir)
        self._starters: list[subprocess.Popen[bytes]] = []

    def set_up(self) -> None:
        node, manager = self.node, self.manager
        if node is not manager:
            manager.run()
            (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
            token = cluster.root_ca.join_tokens.worker
            node.options += (f"--join-addr={manager.remote}", f"--join-token={token}")
        node.start()
        node.options = tuple(name for name in node.options if not name.startswith("--join"))
        self.subject, self.bystander = Program("subject", self), Program("bystander", self)
        self.programs = (self.subject, self.bystander)
        self.wait_programs()
        self.wait_listings()

    def power_off(self) -> None:
        for program in self.programs:
            program.doom()
        self.node.kill_all()
        self.state_dir.remove_volatile()

    def power_on(self) -> None:
        """Run `swarmd start` without waiting for it."""
        with self.node.log_path.open("ab") as log:
            argv, environment = self.node.argv("start"), self.node.environment
            starter = subprocess.Popen(argv, env=environment, cwd=ROOT, stdout=log, stderr=log)
        self._starters.append(starter)

    def close(self) -> None:
        for starter in self._starters:
            starter.kill()
            starter.wait()
        with contextlib.suppress(OSError), self.node.log_path.open("ab") as log:
            log.write((self.node.state_dir / "log/swarmd.log").read_bytes())

    def wait_programs(self) -> None:
        for program in self.programs:
            wait(program.runs_as_desired, f"{program.replicas} new process of {program.name}")

    def wait_listings(self, *, from_manager: bool = True) -> None:
        """Wait until exactly the live processes are listed as running."""
        wait(lambda: self._listed_by_node() == self._pids(), "a true swarmd status")
        if from_manager:
            wait(lambda: self._listed_by_manager() == self._pids(), "a true task list")

    def wait_status(self, expected: ExitStatus) -> None:
        """Run `swarmd status` in a process of its own, which sees the node's disk and clock."""
        argv, environment = self.node.argv("status"), self.node.environment

        def status() -> int:
            return subprocess.call(argv, env=environment, stdout=subprocess.DEVNULL, timeout=60)

        wait(lambda: expected == status(), f"status {expected!r}")

    def check_recovery(self) -> None:
        """Check that the node is well, has saved everything, and never disturbed a program."""
        self.wait_programs()
        self.wait_listings()
        self.wait_status(ExitStatus.CLEAN)
        wait(lambda: not list(self.state_dir.volatile.root.glob("unsaved-*")), "saved changes")
        late = Program("late", self)
        self.programs += (late,)
        self.wait_programs()
        self.wait_listings()
        self.bystander.write(b"after the fault\n")
        logs = ("service", "logs", "--tail=1", "bystander")
        wait(lambda: "after the fault" in self.manager.ctl(*logs).stdout, "new output")
        for program in self.programs:
            assert not (program.directory / "duplicate").exists(), program.name
            assert program.pids == program.started - program.doomed, program.name

    def _pids(self) -> set[int]:
        return {pid for program in self.programs for pid in program.pids}

    def _listed_by_node(self) -> set[int] | None:
        result = self.node.swarmd("status", "--json")
        if not result.stdout:
            return None
        ours = tuple(program.name for program in self.programs)
        listed = json.loads(result.stdout)["tasks"]
        return {task["pid"] for task in listed if task["pid"] and task["name"].startswith(ours)}

    def _listed_by_manager(self) -> set[int] | None:
        try:
            tasks = self.manager.tasks()
        except (OSError, grpc.RpcError):
            return None
        ours = {program.id for program in self.programs}
        return {
            task.status.container.pid
            for task in tasks
            if task.status.state == api.TaskState.RUNNING and task.service_id in ours
        }
