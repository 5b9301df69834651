"""All orchestrators of one leader, as one component."""

import asyncio
from random import Random

from swarmd.common.clock import Clock
from swarmd.store import Store
from workers.manager.common.guard import supervise
from workers.manager.common.loop import Loop
from workers.manager.orchestrators.boot_runs import BootRuns
from workers.manager.orchestrators.cronjobs import CronJobs
from workers.manager.orchestrators.dependency_labels import DependencyLabels
from workers.manager.orchestrators.global_services import GlobalServices
from workers.manager.orchestrators.jobs import Jobs
from workers.manager.orchestrators.lost_tasks import LostTasks
from workers.manager.orchestrators.mover import Mover
from workers.manager.orchestrators.pins import Pins
from workers.manager.orchestrators.recorder import Recorder
from workers.manager.orchestrators.regrouping import Regrouping
from workers.manager.orchestrators.removals import Removals
from workers.manager.orchestrators.replica_restarts.governor import RestartGovernor
from workers.manager.orchestrators.replica_restarts.memory import MemoryRestarts
from workers.manager.orchestrators.replica_restarts.replacements import DelayedStarts
from workers.manager.orchestrators.replicated import Replicated
from workers.manager.orchestrators.run_loop import RunLoop
from workers.manager.orchestrators.transfers import Transfers
from workers.manager.orchestrators.updater import Updater


class Orchestrator:
    """The leader component that keeps tasks in line with their service specs."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        updater = Updater(store, clock, rng)
        self._loops: list[Loop] = [
            Removals(store, clock, rng),
            DelayedStarts(store, clock, rng),
            RestartGovernor(store, clock, rng),
            Pins(store, clock, rng),
            LostTasks(store, clock, rng),
            DependencyLabels(store, clock, rng),
            updater,
            MemoryRestarts(store, clock, rng),
            Mover(store, clock, rng),
            Regrouping(store, clock, rng),
            Transfers(store, clock, rng),
            Replicated(store, clock, rng, updater),
            GlobalServices(store, clock, rng, updater),
            Jobs(store, clock, rng),
            BootRuns(store, clock, rng),
            RunLoop(store, clock, rng),
            CronJobs(store, clock, rng),
            Recorder(store, clock, rng),
        ]

    async def run(self) -> None:
        """Run all reconciliation loops until cancelled."""
        async with asyncio.TaskGroup() as group:
            for loop in self._loops:
                group.create_task(supervise(str(loop), loop.run, loop.store))
