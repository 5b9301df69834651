"""A simulated host that runs the real agent."""

import asyncio
from pathlib import Path
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import defaults, tasks
from swarmd.api.lifecycle import node_loss
from swarmd.api.settings import options
from swarmd.state.peers_file import Remote
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from workers.agent.agent import Agent
from workers.agent.executors.choose import Engines
from workers.agent.node_shutdown import shut_down
from workers.agent.remotes import Remotes
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.task_set import TaskSet
from workers.simulation import coverage
from workers.simulation.clock import SimulatedClock
from workers.simulation.disk import AgentDisk, SimulatedTaskDb
from workers.simulation.engine import Engine, HostObserver, Process, Workload
from workers.simulation.guard import SimulatedGuard
from workers.simulation.network import Link, Network, NetworkConditions

_MANAGER: Final = Remote("manager", "10.0.0.9:4242")
_NO_DIRECTORY: Final = Path("no directory")
_RESTART_SECONDS: Final = 25.0


class Host:
    """One node's clock, network link, disk, processes and agent."""

    def __init__(
        self,
        node: api.Node,
        *,
        network: Network,
        conditions: NetworkConditions,
        workload: Workload,
        observer: HostObserver,
        rng: Random,
    ) -> None:
        self.node_id = node.id
        self.name = node.description.hostname
        self.description = node.description
        self.clock = SimulatedClock()
        self.link = Link(rng, conditions)
        self.engine = Engine(node.id, workload, observer)
        self._disk = AgentDisk()
        self._guard = SimulatedGuard(self.engine)
        self._network = network
        self._rng = rng
        self._agent: asyncio.Task[None] | None = None
        self._client: Agent | None = None
        self._observer = observer
        self._tasks: TaskSet | None = None
        self._boot = Boot("0")
        self._shutdown_requested = asyncio.Event()

    @property
    def is_up(self) -> bool:
        """Whether the agent is running."""
        return self._agent is not None and not self._agent.done()

    def start(self) -> None:
        """Start the agent from its stored state, unless it is already running."""
        if not self.is_up:
            self._tasks, self._shutdown_requested = None, asyncio.Event()
            name = f"agent {self.name}"
            self._agent = asyncio.get_running_loop().create_task(self._run(), name=name)
            self._agent.add_done_callback(self._check_agent_exit)

    def kill_agent(self) -> None:
        """Kill the agent abruptly and leave its processes running."""
        if self._client is not None:
            self._client.announces_restart = False
        if self._agent is not None:
            self._agent.cancel()
            self._agent = None

    async def stop_agent(self) -> None:
        """Stop the agent as SIGTERM does, and leave its processes running."""
        if self._agent is not None:
            self._agent.cancel()
            await asyncio.wait([self._agent])

    def lose_power(self) -> None:
        self.kill_agent()
        self.engine.lose_power()
        self._guard.lose_power()
        self._boot = Boot(str(int(self._boot.id) + 1), self.clock.now())

    async def shut_down(self) -> None:
        """Stop the tasks cleanly and power off; return early if the agent is killed."""
        if self._agent is not None:
            self._shutdown_requested.set()
            await asyncio.wait([self._agent])

    async def crash_process(self) -> None:
        """Kill a process that must always restart, and check that it does or is replaced."""
        task_set, agent = self._tasks, self._agent
        if task_set is None or not self.is_up or not task_set.contact.has_connected:
            return
        candidates = [
            manager
            for manager in task_set.managers()
            if manager.task.id in self.engine.running
            and not manager.started_locally
            and _always_restarts(manager.task)
            and not node_loss.lease_seconds(manager.task)
        ]
        if not candidates:
            return
        manager = self._rng.choice(candidates)
        process = self.engine.processes[manager.task.id]
        self.engine.end_run(process, 1)
        await asyncio.sleep(_RESTART_SECONDS)
        is_undisturbed = self._agent is agent and not task_set.is_shutting_down
        is_down = manager.should_run and self.engine.processes.get(manager.task.id) is process
        exemptions = {
            "agent restarted": not is_undisturbed,
            "manager reachable": not task_set.contact.is_outage(1.0),
        }
        if coverage.applies("local-restart", exemptions) and is_down:
            self._observer.report_violation(
                "local-restart", f"task {manager.task.id} is not restarted"
            )

    async def _shut_down_on_request(self, agent: Agent, task_set: TaskSet) -> None:
        await self._shutdown_requested.wait()
        desired = {manager.task.id for manager in task_set.managers() if manager.should_run}
        processes = [self.engine.processes[key] for key in self.engine.running if key in desired]
        await shut_down(agent, task_set, self.clock)
        self._check_shutdown(processes)
        self.lose_power()

    def _check_agent_exit(self, agent: asyncio.Task[None]) -> None:
        if not agent.cancelled():
            self._observer.report_violation(
                "alive", f"the agent of {self.name} failed: {agent.exception()!r}"
            )

    def _check_shutdown(self, processes: list[Process]) -> None:
        for task_id in self.engine.running:
            self._observer.report_violation("shutdown", f"task {task_id} is still running")
        for process in processes:
            if process.stopped_at is None:
                continue
            coverage.evaluate("shutdown")
            self._observer.process_interrupted(process.task.id)
            name = process.task.service_annotations.name
            for other in processes:
                is_dependent = name in options.of_task(other.task).depends_on
                if is_dependent and other.ended_at > process.stopped_at:
                    self._observer.report_violation(
                        "shutdown", f"{name} stopped before task {other.task.id}"
                    )

    async def _describe(self) -> api.NodeDescription:
        await self.engine.describe(description := _copy(self.description))
        return description

    async def _configure(self, node: api.Node) -> None:
        """Ignore node updates."""

    async def _run(self) -> None:
        clock, rng = self.clock, self._rng
        reporter = Reporter(clock, rng)
        async with SimulatedTaskDb(self._disk, clock, rng) as db, asyncio.TaskGroup() as group:
            task_set = self._tasks = TaskSet(
                engines=Engines([self.engine]),
                db=db,
                reporter=reporter,
                dirs=TaskDirs(StateDir(_NO_DIRECTORY)),
                boot=self._boot,
                guard=self._guard,
                clock=clock,
                rng=rng,
            )
            agent = self._client = Agent(
                dial=lambda _: self._network.channel(self.link, self.node_id, "cluster"),  # type: ignore[arg-type,return-value]
                describe=self._describe,
                configure=self._configure,
                on_message=lambda _: None,
                tasks=task_set,
                reporter=reporter,
                remotes=Remotes(rng, [_MANAGER]),
                peers=_NO_DIRECTORY,
                clock=clock,
                rng=rng,
            )
            group.create_task(db.run())
            group.create_task(task_set.run())
            group.create_task(agent.run())
            group.create_task(self._shut_down_on_request(agent, task_set))


def _always_restarts(task: api.Task) -> bool:
    """Exclude tasks with secrets or configs, which a manager may withdraw after the exit."""
    spec = task.spec
    is_limited = (
        defaults.restart_condition(spec) == api.RestartPolicy.NONE or spec.restart.max_attempts
    )
    return not (
        is_limited or tasks.belongs_to_job(task) or spec.container.secrets or spec.container.configs
    )


def _copy(description: api.NodeDescription) -> api.NodeDescription:
    copied = api.NodeDescription()
    copied.CopyFrom(description)
    return copied
