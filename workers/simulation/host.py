"""A simulated host that runs the real agent."""

import asyncio
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.common.concurrency import OwnedTasks, background, wait_any
from swarmd.config import NodeConfig
from swarmd.ipc.messages import StopTasks, TasksStopped, Up
from swarmd.ipc.parent_link import ParentLink
from swarmd.rules import defaults
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.settings import kinds, options
from swarmd.state.peers_file import Remote
from swarmd.state.task_dirs import DISK_EXECUTOR
from workers.agent.agent import Agent
from workers.agent.calls.data import DataHandler
from workers.agent.common.problems import Problems
from workers.agent.common.remotes import Remotes
from workers.agent.executors.choose import Engines
from workers.agent.session.problem_publisher import ProblemPublisher
from workers.agent.wiring.runtime import Runtime
from workers.common.program import SHARED_THREADS
from workers.simulation import coverage
from workers.simulation.clock import SimulatedClock
from workers.simulation.disk import AgentDisk, SimulatedTaskDb
from workers.simulation.engine import Engine, HostObserver, Process, Workload
from workers.simulation.fakes import data_calls
from workers.simulation.fakes.kernel import SimulatedKernel
from workers.simulation.fakes.network_host import SimulatedNetworkHost
from workers.simulation.fakes.node_host import SimulatedNodeHost
from workers.simulation.fakes.process_host import SimulatedExecutor, SimulatedProcessHost
from workers.simulation.fakes.supervisord import Supervisord
from workers.simulation.fakes.threads import SHARED_POOL, InlineExecutor, ThreadPool
from workers.simulation.guard import SimulatedGuard
from workers.simulation.network import Link, Network, NetworkConditions

_MANAGER: Final = Remote("manager", "192.0.2.1:4242")
_RESTART_SECONDS: Final = 25.0


class Host:
    """One node's clock, network link, disk, processes and agent."""

    def __init__(
        self,
        node: api.Node,
        *,
        directory: Path,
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
        self.address = network.attach(self.link)
        self.supervisord = Supervisord(self.engine, self.clock, rng)
        self.kernel = SimulatedKernel(self.address, rng)
        self.system = SimulatedNodeHost(
            directory / self.name,
            SimulatedNetworkHost(self.kernel, self.engine, partial(network.connects, self.address)),
            SimulatedGuard(self.supervisord),
        )
        self.routing_file = self.system.network.file(self.system.state_dir.discovery)
        self.starts = 0
        self.uses_data = asyncio.Event()
        """Enables the reports and calls for data directories, which most runs do not need."""
        self.runtime: Runtime | None = None
        self._disk = AgentDisk()
        self._agents = OwnedTasks()
        self._pools: tuple[ThreadPool, ...] = ()
        self._network = network
        self._rng = rng
        self._agent: asyncio.Task[None] | None = None
        self._client: Agent | None = None
        self._observer = observer
        self._shutdown_requested = asyncio.Event()

    @property
    def is_up(self) -> bool:
        """Whether the agent is running."""
        return self._agent is not None and not self._agent.done()

    @property
    def has_session(self) -> bool:
        return self.is_up and self.link.is_connected and bool(self._client and self._client.manager)

    @property
    def is_shutting_down(self) -> bool:
        return self._shutdown_requested.is_set()

    def status_of(self, task_id: str) -> api.TaskStatus | None:
        """Return a task's status according to the latest agent."""
        statuses = self.runtime.tasks.task_statuses() if self.runtime else ()
        return next((status for task, status in statuses if task.id == task_id), None)

    def start(self) -> None:
        """Start the agent from its stored state, unless it is already running."""
        if not self.is_up:
            self.runtime, self._shutdown_requested = None, asyncio.Event()
            self.link.has_power = True
            self.starts += 1
            self._agent = self._agents.start(self._run(), name=f"agent {self.name}")
            self._agent.add_done_callback(self._check_agent_exit)

    def kill_agent(self) -> None:
        """Kill the agent abruptly and leave its processes running."""
        for pool in self._pools:
            pool.kill()
        if self._client is not None:
            self._client.announces_restart = False
        if self._agent is not None:
            self._agent.cancel()
            self._agent = None

    async def stop_agent(self) -> None:
        """Stop the agent as SIGTERM does, and leave its processes running."""
        if self._agent is not None:
            self._agent.cancel()
            await wait_any([self._agent])

    def lose_power(self) -> None:
        self.kill_agent()
        self.link.has_power = False
        self.link.disturb()
        self.supervisord.restart()
        self.engine.reboot()
        self.system.reboot(self.clock.now())

    def reinstall(self, node_id: str) -> None:
        """Power off, and become a new node that has only the data directories of the old one."""
        self.lose_power()
        self.node_id = self.engine.node_id = node_id
        self.runtime, self._disk = None, AgentDisk()
        self.system.clear_state()

    async def shut_down(self) -> None:
        """Stop the tasks cleanly and power off; return early if the agent is killed."""
        if self._agent is not None:
            self._shutdown_requested.set()
            await wait_any([self._agent])

    def was_impaired_since(self, time: float) -> bool:
        """Return whether the kernel or supervisord was slow, failed or hung."""
        return any(
            part.impairment.last_active() >= time for part in (self.kernel, self.supervisord)
        )

    async def crash_process(self) -> None:
        """Kill a process that must always restart, and check that it does or is replaced."""
        task_set, agent = self.runtime.tasks if self.runtime else None, self._agent
        if task_set is None or not self.is_up or not task_set.contact.has_connected:
            return
        candidates = [
            manager
            for manager in task_set.managers()
            if manager.task.id in self.engine.running
            and not manager.state.started_locally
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
            "host is impaired": self.was_impaired_since(process.ended_at),
            "agent restarted": not is_undisturbed,
            "manager reachable": not task_set.contact.is_outage(1.0),
        }
        if coverage.applies("local-restart", exemptions) and is_down:
            self._observer.report_violation(
                "local-restart", f"task {manager.task.id} is not restarted"
            )

    async def _shut_down_on_request(self, runtime: Runtime, stopped: asyncio.Event) -> None:
        await self._shutdown_requested.wait()
        desired = {manager.task.id for manager in runtime.tasks.managers() if manager.should_run}
        processes = [self.engine.processes[key] for key in self.engine.running if key in desired]
        began = self.clock.monotonic()
        runtime.handle(StopTasks())
        await stopped.wait()
        if self.supervisord.impairment.last_active() >= began:
            coverage.exempt("shutdown", "supervisord is impaired")
        else:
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

    def _dial(self, _address: str) -> Any:
        return self._network.channel(self.address, self.node_id, "cluster")

    async def _run(self) -> None:
        """Run one agent process."""
        pools = self._pools = ThreadPool(self._rng, SHARED_THREADS), ThreadPool(self._rng)
        SHARED_POOL.set(pools[0])
        DISK_EXECUTOR.set(InlineExecutor())
        try:
            async with SimulatedTaskDb(self._disk, self.clock, self._rng) as db:
                await self._run_agent(db, pools[1])
        finally:
            for pool in pools:
                pool.kill()

    async def _run_agent(self, db: SimulatedTaskDb, threads: ThreadPool) -> None:
        clock, rng, state_dir = self.clock, self._rng, self.system.state_dir
        problems, remotes, stopped = Problems(), Remotes(rng, [_MANAGER]), asyncio.Event()
        publisher = ProblemPublisher(problems, clock)

        def receive(message: Up) -> None:
            if isinstance(message, TasksStopped):
                stopped.set()

        async def describe() -> api.NodeDescription:
            await runtime.describe(description := _copy(self.description))
            publisher.describe(description)
            kinds.describe(description)
            return description

        host = SimulatedProcessHost(self.engine, self.supervisord)
        executor = SimulatedExecutor(
            host, threads, state_dir=state_dir, problems=problems, clock=clock, rng=rng
        )
        runtime = self.runtime = Runtime(
            ParentLink(
                NodeConfig(hostname=self.name, state_dir=state_dir.root, max_retained_log_bytes=0),
                receive,
            ),
            self.node_id,
            host=self.system,
            engines=Engines([executor]),
            db=db,
            dial=self._dial,
            remotes=remotes,
            problems=problems,
            clock=clock,
            rng=rng,
        )
        handler = DataHandler(
            runtime.tasks, runtime.data, self.name, data_calls.SimulatedTransfer()
        )

        async def serve_data(channel: Any) -> None:
            await self.uses_data.wait()
            async with background(runtime.data.follow(channel)):
                await data_calls.serve(self._network.node_calls[self.node_id], self.link, handler)

        agent = self._client = Agent(
            dial=self._dial,
            describe=describe,
            configure=runtime.configure,
            on_message=lambda _: None,
            tasks=runtime.tasks,
            reporter=runtime.reporter,
            remotes=remotes,
            peers=state_dir.remotes,
            clock=clock,
            rng=rng,
            session_tasks=(runtime.discovery.follow, publisher.follow, serve_data),
        )
        async with runtime.running(agent) as (group, _):
            group.create_task(agent.run())
            if self.uses_data.is_set():
                group.create_task(handler.discard_partial_copies())
            group.create_task(self._shut_down_on_request(runtime, stopped))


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
