"""The `NodeHost` of a simulated host, with a state directory inside a temporary one."""

from pathlib import Path
from typing import Any

from swarmd.rules.lifecycle.health_checks import Request
from swarmd.state.state_dir import StateDir
from swarmd.system.trees import remove_tree
from workers.agent.executors.choose import Engines
from workers.agent.executors.health import Processes, Result
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.probes import Prober
from workers.agent.tasks.probes.ownership import Listeners
from workers.agent.wiring.runtime import NodeHost
from workers.simulation.engine import Engine
from workers.simulation.fakes.network_host import ABSENT, SimulatedNetworkHost
from workers.simulation.guard import SimulatedGuard


class _StateDir(StateDir):
    @property
    def volatile(self) -> StateDir:
        return StateDir(self.root / "tmpfs")


class _Prober(Prober):
    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def check(self, task: Processes, request: Request, seconds: float) -> Result:
        process = self._engine.find(task.pid)
        return Result(passed=bool(process and await self._engine.probe(process.task.id, seconds)))

    async def listeners(self, task: Processes) -> Listeners:
        return Listeners()

    async def has_exclusive_resource(self, task: Processes) -> bool:
        return not task.port


class SimulatedNodeHost(NodeHost):
    """The state of a host that its agents share."""

    network: SimulatedNetworkHost

    def __init__(
        self, directory: Path, network: SimulatedNetworkHost, guard: SimulatedGuard
    ) -> None:
        self.state_dir = _StateDir(directory)
        self.boot = Boot("0")
        self.network = network
        self.prober = _Prober(network.engine)
        self._guard = guard
        _create(self.state_dir)
        _create(self.state_dir.volatile)

    def reboot(self, now: float) -> None:
        """Lose everything that is not on the disk."""
        self.boot = Boot(str(int(self.boot.id) + 1), now)
        self.network.kernel.reboot()
        self._guard.lose_power()
        remove_tree(self.state_dir.volatile.root)
        _create(self.state_dir.volatile)

    def clear_state(self) -> None:
        """Delete the files of the node's tasks."""
        for directory in (self.state_dir.tasks, self.state_dir.tasks_db.parent):
            remove_tree(directory)
            directory.mkdir()

    def has_exited(self, pid: int) -> bool:
        return self.network.engine.find(pid) is None

    def guard(self, engines: Engines) -> SimulatedGuard:
        return self._guard

    def _absent(self, *_: Any, **__: Any) -> Any:
        return ABSENT

    encryption = disk_monitor = _absent


def _create(state_dir: StateDir) -> None:
    for directory in (state_dir.root, state_dir.tasks, state_dir.tasks_db.parent):
        directory.mkdir()
