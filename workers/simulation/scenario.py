"""One simulation run: user actions and faults on a small cluster, followed by convergence."""

import asyncio
import gc
import logging
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.common.concurrency import background, first_of
from swarmd.store import Row
from workers.simulation import (
    convergence,
    coverage,
    deployment_checks,
    migration_checks,
    node_loss,
    specs,
)
from workers.simulation.checker import Checker, Transition, Violation
from workers.simulation.clock import START, START_TIMES
from workers.simulation.data_checks import DataChecks
from workers.simulation.data_operator import DataOperator
from workers.simulation.disk import Disk
from workers.simulation.engine import Workload
from workers.simulation.faults import KINDS, Faults
from workers.simulation.host import Host
from workers.simulation.leader import ComponentFactory, SimulatedManager
from workers.simulation.ledger import Ledger
from workers.simulation.loop import StuckError, VirtualLoop
from workers.simulation.monitor import Monitor
from workers.simulation.network import Network, NetworkConditions
from workers.simulation.process_checks import ProcessChecks
from workers.simulation.state_checks import StateChecks
from workers.simulation.traffic_checks import TrafficChecks
from workers.simulation.user import User

CONVERGENCE_TIMEOUT: Final = 1500.0  # a deployment and its rollback can each be blocked for 600 s
_NODE_COUNTS: Final = (1, 2, 2, 3, 3, 4)
_SERVICE_COUNTS: Final = (1, 2, 3, 3, 6)
_ALERT_SEEDS: Final = 4  # one in this many, because each has to outlast the delay of an alert
_RESTORE_SECONDS: Final = 45.0
_POLL_SECONDS: Final = 1.0
_MEAN_ACTION_INTERVAL: Final = 8.0
_MEAN_FAULT_INTERVAL: Final = 8.0


@dataclass(frozen=True, slots=True)
class Plan:
    """The size and duration of a scenario, and its faults. The seed chooses a size of None."""

    seconds: float = 60.0
    nodes: int | None = None
    services: int | None = None
    faults: Sequence[str] = tuple(KINDS)


@dataclass(slots=True)
class Outcome:
    """The result and statistics of one seed."""

    seed: int
    violation: Violation | None = None
    simulated_seconds: float = 0.0
    calls: int = 0
    commits: int = 0
    manager_starts: int = 0
    breaker_openings: int = 0
    transitions: Counter[Transition] = field(default_factory=Counter)
    checks: coverage.Coverage = field(default_factory=Counter)


class _ExceptionLog(logging.Handler):
    """Reports each unexpected exception that a component logs and survives."""

    report: Callable[[str], None]

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.report(f"{record.getMessage()}: {record.exc_info[1]!r}")


class Scenario:
    """The simulation of one seed. Tests can replace `components` to inject a bug."""

    def __init__(
        self,
        seed: int,
        plan: Plan,
        trace: Callable[[str], None] | None = None,
        components: ComponentFactory | None = None,
    ) -> None:
        self.seed = seed
        self.plan = plan
        rng = self._make_rng("size")
        nodes, services = rng.choice(_NODE_COUNTS), rng.choice(_SERVICE_COUNTS)
        self._nodes, self._services = plan.nodes or nodes, plan.services or services
        self._write_trace = trace
        self._components = components
        self._log = _ExceptionLog()
        self._loop = VirtualLoop()  # type: ignore[abstract]  # the other methods are unused

    def run(self) -> Outcome:
        """Run the scenario. Garbage collection is paused because it is not deterministic."""
        outcome = Outcome(self.seed)
        logging.disable(logging.INFO)
        handlers, logging.root.handlers = logging.root.handlers, [self._log]
        gc_was_enabled = gc.isenabled()
        gc.disable()
        token = coverage.CURRENT.set(outcome.checks)
        coverage.evaluate("alive")
        try:
            with tempfile.TemporaryDirectory(prefix="swarmd-chaos-") as directory:
                outcome.violation = self._loop.run(self._simulate(outcome, Path(directory)))
        except StuckError as error:
            outcome.violation = Violation("alive", str(error), self._loop.time())
        finally:
            coverage.CURRENT.reset(token)
            logging.disable(logging.NOTSET)
            logging.root.handlers = handlers
            if gc_was_enabled:
                gc.enable()
        outcome.simulated_seconds, outcome.calls = self._loop.time(), self._loop.calls
        return outcome

    def _trace(self, message: str) -> None:
        if self._write_trace is not None:
            self._write_trace(f"{self._loop.time():10.3f}  {message}")

    def _make_rng(self, name: str) -> Random:
        """Return a separate generator for one subsystem, so that it cannot affect the others."""
        return Random(f"{self.seed} {name}")  # noqa: S311  not used for security

    async def _simulate(self, outcome: Outcome, directory: Path) -> Violation | None:
        disk, network = Disk(self._make_rng("disk")), Network()
        checker = Checker(disk, self._trace)
        self._log.report = partial(checker.report_violation, "alive")
        conditions, workload = NetworkConditions(), Workload(self._make_rng("tasks"))
        nodes = self._bootstrap(disk)

        def on_exit(error: BaseException | None) -> None:
            self._trace("manager: crashed")
            if error is not None:
                checker.report_violation("alive", f"the manager failed: {error!r}")

        manager = SimulatedManager(
            disk=disk,
            network=network,
            observer=checker,
            rng=self._make_rng("manager"),
            on_exit=on_exit,
        )
        if self._components is not None:
            manager.components = self._components
        rng = self._make_rng("hosts")
        make_host = partial(
            Host,
            directory=directory,
            network=network,
            conditions=conditions,
            workload=workload,
            observer=checker,
            rng=rng,
        )
        hosts = {node.id: make_host(node) for node in nodes}
        for host in hosts.values():
            host.engine.on_start = partial(_check_start, checker, hosts, manager.ledger, host)
        start_time = self._make_rng("moment").choice(START_TIMES)
        for clock in (manager.clock, *(host.clock for host in hosts.values())):
            clock.offset = start_time - START
        user = User(
            lambda: manager.control,
            disk,
            self._make_rng("user"),
            self._trace,
            checker.report_violation,
        )
        data_checks, data_rng = DataChecks(hosts.values(), checker), self._make_rng("data")
        faults = Faults(
            hosts=hosts,
            manager=manager,
            disk=disk,
            conditions=conditions,
            workload=workload,
            user=user,
            data=DataOperator(hosts, manager, network, user, data_checks, data_rng, self._trace),
            rng=self._make_rng("faults"),
            trace=self._trace,
        )
        self._monitor = monitor = Monitor(faults)
        checks = TrafficChecks(monitor, checker.cluster).poll, ProcessChecks(monitor, checker).poll
        async with background(
            monitor.run(
                *checks,
                partial(migration_checks.find_blocked, monitor),
                StateChecks(monitor, checker.cluster).poll,
            )
        ):
            violation = await first_of(checker.violated, self._run_script(faults, checker))
        outcome.commits, outcome.manager_starts = checker.commits, manager.starts
        outcome.breaker_openings = checker.breaker_openings
        outcome.transitions = checker.transitions
        manager.crash()
        for host in hosts.values():
            host.kill_agent()
        return violation

    def _bootstrap(self, disk: Disk) -> list[api.Node]:
        """Write the initial cluster, network and nodes to the disk, and return the nodes."""
        rng = self._make_rng("specs")
        nodes = [specs.node(rng, number) for number in range(1, self._nodes + 1)]
        initial: list[tuple[str, Any]] = [
            ("cluster", specs.cluster(rng)),
            *(("network", network) for network in specs.networks()),
        ]
        if self.plan.faults and self.seed % _ALERT_SEEDS == 0:  # alerts are only queued
            initial.append(("setting", Setting(id="alert_command", value="/bin/true")))
        for kind, obj in [*initial, *(("node", node) for node in nodes)]:
            obj.meta.version.index = 1
            disk.rows[kind, obj.id] = Row(kind, obj.id, 1, obj.SerializeToString())
        disk.version = 1
        return nodes

    async def _run_script(self, faults: Faults, checker: Checker) -> Violation | None:
        faults.manager.start()
        for host in faults.hosts.values():
            host.start()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_user(faults.user))
            group.create_task(self._inject_faults(faults))
            group.create_task(self._restart_manager(faults.manager))
        self._trace("faults stopped: waiting for convergence")
        await faults.heal()
        return await self._wait_converged(faults, checker)

    async def _run_user(self, user: User) -> None:
        rng, loop = self._make_rng("pace"), self._loop
        await asyncio.sleep(0.5)
        while loop.time() < self.plan.seconds:
            await user.act(self._services)
            await asyncio.sleep(rng.expovariate(1 / _MEAN_ACTION_INTERVAL))

    async def _inject_faults(self, faults: Faults) -> None:
        rng, loop = self._make_rng("fate"), self._loop
        async with asyncio.TaskGroup() as group:
            while self.plan.faults:
                await asyncio.sleep(rng.expovariate(1 / _MEAN_FAULT_INTERVAL))
                if loop.time() >= self.plan.seconds:
                    break
                fault = KINDS[rng.choice(self.plan.faults)]
                group.create_task(fault(faults))

    async def _restart_manager(self, manager: SimulatedManager) -> None:
        """Restart the manager at random intervals if it has crashed."""
        rng, loop = self._make_rng("revival"), self._loop
        while loop.time() < self.plan.seconds:
            await asyncio.sleep(rng.uniform(0.1, 10))
            manager.start()

    async def _wait_converged(self, faults: Faults, checker: Checker) -> Violation | None:
        deadline, clock = self._loop.time() + CONVERGENCE_TIMEOUT, faults.manager.clock
        since, due_times = clock.now(), faults.manager.ledger.due_times
        differences: list[str] = []
        while self._loop.time() < deadline:
            await asyncio.sleep(_POLL_SECONDS)
            # A removal can be committed although the manager crashed before it responded.
            members = filter(None, map(faults.hosts.get, checker.cluster.nodes))
            running = {host.node_id: host.engine.running for host in members}
            store = faults.manager.store
            counts = coverage.Coverage()  # only those of the last poll are kept
            token = coverage.CURRENT.set(counts)
            differences = [
                *convergence.find_differences(checker.cluster, running),
                *(node_loss.find_differences(store.view()) if store is not None else ()),
                *(deployment_checks.find_unfinished(store.view()) if store is not None else ()),
                *(finding.message for finding in self._monitor.findings),
                *convergence.check_scheduled_jobs(checker.cluster, due_times, since),
            ]
            if checker.is_restored:  # The nodes must still get the time to act on it.
                differences = ["restored"] if clock.now() < since + _RESTORE_SECONDS else []
            differences += faults.data.checks.find_differences()
            coverage.CURRENT.reset(token)
            if not differences:
                coverage.CURRENT.get().update(counts)
                self._trace("the cluster has converged")
                return None
        return Violation("converged", "; ".join(differences), self._loop.time())


def _check_start(
    checker: Checker, hosts: dict[str, Host], ledger: Ledger, own: Host, task: api.Task
) -> None:
    engines = (host.engine for host in hosts.values())
    running = (engine.processes[task_id] for engine in engines for task_id in engine.running)
    process = own.engine.processes[task.id]  # a removed host that boots again is not in `hosts`
    for violation in (
        *node_loss.check_start(checker.cluster, task, running),
        *ledger.append(process),
    ):
        checker.report_violation(*violation)


def replay_command(seed: int, plan: Plan) -> str:
    """Return the command that replays a run with tracing."""
    parts = [f"swarmd chaos --seed {seed} --trace"]
    defaults = Plan()
    if plan.seconds != defaults.seconds:
        parts.append(f"--duration {plan.seconds:g}s")
    if plan.nodes != defaults.nodes:
        parts.append(f"--nodes {plan.nodes}")
    if plan.services != defaults.services:
        parts.append(f"--services {plan.services}")
    if tuple(plan.faults) != tuple(defaults.faults):
        parts.append(f"--faults {','.join(plan.faults) or 'none'}")
    return " ".join(parts)
