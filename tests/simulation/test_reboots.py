"""An update or rollback has the same outcome if its only server is interrupted."""

import asyncio
from functools import partial
from itertools import product

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.store import get_cluster
from tests.simulation import interrupted
from tests.simulation.interrupted import FIRST, SECOND, InterruptedScenario, roll_back, update_to
from workers.simulation.engine import Behaviour

OUTAGE_SECONDS = 40
RUN_SECONDS = 160
COMMITS = 11
DEFECTS = {
    "none": Behaviour,
    "crash": partial(Behaviour, runs_for=0.05, exits_with=1),
    "late-crash": partial(Behaviour, runs_for=3.0, exits_with=1),
    "missing": partial(Behaviour, rejected=True),
    "sick": Behaviour,
}


async def reboot(host, manager):
    await host.shut_down()
    await asyncio.sleep(1)
    await power_cut(host, manager)


async def power_cut(host, manager, agent_after=0, manager_after=0):
    host.lose_power()
    manager.crash()
    loop = asyncio.get_running_loop()
    loop.call_later(OUTAGE_SECONDS + agent_after, host.start)
    loop.call_later(OUTAGE_SECONDS + manager_after, manager.start)


async def reboot_worker(host, _):
    await host.shut_down()
    await asyncio.sleep(OUTAGE_SECONDS)
    host.start()


async def cut_worker(host, _):
    host.lose_power()
    await asyncio.sleep(OUTAGE_SECONDS)
    host.start()


async def kill_supervisord(host, _):
    host.supervisord.restart()


async def kill_manager(_, manager):
    manager.crash()
    await asyncio.sleep(OUTAGE_SECONDS)
    manager.start()


FAULTS = {
    "reboot": reboot,
    "worker-reboot": reboot_worker,
    "worker-power-cut": cut_worker,
    "power-cut": power_cut,
    "slow-agent": partial(power_cut, agent_after=8),
    "slow-manager": partial(power_cut, manager_after=40),
    "supervisord": kill_supervisord,
    "manager": kill_manager,
}


class Change(InterruptedScenario):
    """Replaces the release FIRST with SECOND, which has the defect."""

    def __init__(self, operation, mode, order, defect, fault, at):  # noqa: PLR0917
        spec = interrupted.spec(mode, order=order, delay={"seconds": 5}, monitor={"seconds": 5})
        spec.rollback.CopyFrom(spec.update)
        spec.task.container.command[:] = [SECOND if operation == "rollback" else FIRST]
        if operation == "undone-update":
            spec.update.failure_action = interrupted.ROLLBACK
        if defect == "sick":
            check = spec.task.container.healthcheck
            check.test[:], check.interval.seconds, check.retries = ["CMD", "/bin/check"], 3, 2
            check.timeout.seconds = 1
        begin = roll_back if operation == "rollback" else update_to(SECOND)
        super().__init__(spec, begin, FAULTS[fault], at, nodes=1)
        self._defect = defect

    async def _run_script(self, faults, checker):
        (host,) = faults.hosts.values()
        service_id = await self._create(faults)
        await faults.manager.store.update(keep_default_history)
        await asyncio.sleep(10)
        if self._begin is roll_back:
            await update_to(FIRST)(faults, service_id)
            await asyncio.sleep(30)
        self._break(faults.workload)
        self._arm(checker, partial(self._interrupt, host, faults.manager))
        await self._begin(faults, service_id)
        await asyncio.sleep(RUN_SECONDS)
        self.service, own = checker.cluster.find_service("web")
        self.old = sum(is_release(process.task, FIRST) for process in host.engine.alive)
        self.replicas = len({task.slot for task in own if tasks.is_wanted(task)})

    def _break(self, workload):
        def choose(task):
            return DEFECTS[self._defect if is_release(task, SECOND) else "none"]()

        def hang(process):
            process.is_hung = self._defect == "sick" and is_release(process.task, SECOND)

        workload.choose_behaviour, workload.apply_outage = choose, hang


def keep_default_history(tx):
    cluster = tx.clusters.copy(get_cluster(tx).id)
    cluster.spec.orchestration.task_history_retention_limit = 5
    tx.clusters.update(cluster)


def is_release(task, name):
    return task.spec.container.command == [name]


def expected_state(operation, defect):
    if defect == "none":
        return "ROLLBACK_COMPLETED" if operation == "rollback" else "COMPLETED"
    states = {"update": "PAUSED", "rollback": "ROLLBACK_PAUSED"}
    return states.get(operation, "ROLLBACK_COMPLETED")


def check(run, operation, order, defect):
    assert run.run().violation is None
    state = api.UpdateStatus.UpdateState.Name(run.service.update_status.state)
    assert state == expected_state(operation, defect)
    if defect == "none":
        assert run.old == 0
    elif operation == "undone-update" or (order == "START_FIRST" and "crash" not in defect):
        assert run.old == run.replicas
    else:
        assert run.old >= run.replicas - 1


OPERATIONS = ("update", "undone-update", "rollback")
CASES = [
    (mode, order, defect, fault)
    for mode, order in product(("replicated", "global"), ("START_FIRST", "STOP_FIRST"))
    for defect, fault in product(DEFECTS, FAULTS)
    # The monitor period can end before the leader misses the worker's heartbeats.
    if not (fault == "worker-power-cut" and "crash" in defect)
]


@pytest.mark.parametrize(("mode", "order", "defect", "fault"), CASES)
def test_interruption_does_not_change_the_outcome(mode, order, defect, fault):
    """The cases take turns with the operations and the commits."""
    number = CASES.index((mode, order, defect, fault))
    operation = OPERATIONS[number % len(OPERATIONS)]
    check(
        Change(operation, mode, order, defect, fault, 1 + number % COMMITS),
        operation,
        order,
        defect,
    )
