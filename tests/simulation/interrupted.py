"""Scenarios that interrupt a service change at a chosen commit."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.errors import (
    FailedPreconditionError,
    OutOfSequenceError,
    ResourceExhaustedError,
    SwarmError,
)
from workers.simulation.checker import Checker, Violation
from workers.simulation.engine import Behaviour
from workers.simulation.faults import Faults
from workers.simulation.scenario import Plan, Scenario

FIRST, SECOND, THIRD, BAD = "first", "second", "third", "bad"
START_FIRST: Final = api.UpdateConfig.UpdateOrder.START_FIRST
ROLLBACK: Final = api.UpdateConfig.FailureAction.ROLLBACK
_PREVIOUS: Final = api.UpdateServiceRequest.Rollback.PREVIOUS
_POLL_SECONDS: Final = 0.1
_RESTART_SECONDS: Final = 1.0
_OUTAGE_SECONDS: Final = 30.0  # longer than the heartbeat timeout
Spec = api.ServiceSpec


def spec(mode: str = "replicated", **update: Any) -> Spec:
    """Return a spec that runs two tasks at a time. `update` sets UpdateConfig fields."""
    service_spec = Spec(annotations=api.Annotations(name="web"))
    service_spec.task.container.image = "host"
    service_spec.task.container.command.append(FIRST)
    service_spec.task.restart.condition = api.RestartPolicy.RestartCondition.ON_FAILURE
    match mode:
        case "replicated":
            service_spec.replicated.replicas = 2
        case "global":
            getattr(service_spec, "global").SetInParent()
        case _:
            service_spec.replicated_job.max_concurrent = 2
            service_spec.replicated_job.total_completions = 3
    if mode != "job":
        service_spec.update.monitor.CopyFrom(times.duration(1))
        service_spec.update.MergeFrom(api.UpdateConfig(parallelism=1, **update))
    return service_spec


class InterruptedScenario(Scenario):
    """A scenario that calls `begin` on a service, then `interrupt` after `at` more commits."""

    def __init__(
        self, initial_spec: Spec, begin: "Action", interrupt: "Action", at: int, nodes: int = 2
    ) -> None:
        super().__init__(at, Plan(nodes=nodes, faults=()))
        self.reached = False
        self.service: api.Service | None = None
        """The final state of the service."""
        self._initial_spec = initial_spec
        self._begin = begin
        self._interrupt = interrupt
        self._at = at

    async def _create(self, faults: Faults) -> str:
        faults.workload.choose_behaviour = choose_behaviour  # type: ignore[method-assign]
        faults.manager.start()
        for host in faults.hosts.values():
            host.start()
        await asyncio.sleep(0.1)
        client = await control(faults)
        response = await client.CreateService(
            api.CreateServiceRequest(spec=self._initial_spec), None
        )
        return response.service.id

    async def _run_script(self, faults: Faults, checker: Checker) -> Violation | None:
        service_id = await self._create(faults)
        wait = partial(self._wait_converged, faults, checker)
        violation = await wait()
        interruption = self._arm(checker, partial(self._interrupt, faults, service_id))
        await self._begin(faults, service_id)
        violation = violation or await wait()
        if interruption.done():
            await interruption.result()
            self.reached = True
            violation = violation or await wait()
        self.service = checker.cluster.services.get(service_id)
        return violation

    def _arm(
        self, checker: Checker, action: Callable[[], Coroutine[Any, Any, None]]
    ) -> "asyncio.Future[asyncio.Task[None]]":
        armed: asyncio.Future[asyncio.Task[None]] = self._loop.create_future()
        last, check = checker.commits + self._at, checker._check_written

        def check_and_interrupt(**options: bool) -> None:
            check(**options)
            if checker.commits >= last and not armed.done():
                armed.set_result(self._loop.create_task(action()))

        checker._check_written = check_and_interrupt  # type: ignore[method-assign]
        return armed


def choose_behaviour(task: api.Task) -> Behaviour:
    """Make BAD tasks fail quickly, job tasks complete, and all other tasks keep running."""
    if list(task.spec.container.command) == [BAD]:
        return Behaviour(runs_for=0.2, exits_with=1)
    return Behaviour(runs_for=0.5 if task.HasField("job_iteration") else None)


Action = Callable[[Faults, str], Coroutine[Any, Any, None]]


async def control(faults: Faults) -> Any:
    """Wait until the manager is running and return its control API."""
    while (servicer := faults.manager.control) is None:  # noqa: ASYNC110  time is virtual
        await asyncio.sleep(_POLL_SECONDS)
    return servicer


async def _update(
    faults: Faults, service_id: str, edit: Callable[[Spec], object], rollback: int
) -> None:
    client = await control(faults)
    service = (await client.GetService(api.GetServiceRequest(service_id=service_id), None)).service
    edit(service.spec)
    request = api.UpdateServiceRequest(
        service_id=service_id, service_version=service.meta.version, spec=service.spec
    )
    request.rollback = api.UpdateServiceRequest.Rollback.ValueType(rollback)
    try:
        await client.UpdateService(request, None)
    except OutOfSequenceError:  # The updater wrote the service after it was read.
        await _update(faults, service_id, edit, rollback)
    except ResourceExhaustedError:  # The full disk has refused the request itself.
        await asyncio.sleep(_RESTART_SECONDS)
        await _update(faults, service_id, edit, rollback)


def update_to(command: str) -> Action:
    def edit(service_spec: Spec) -> None:
        service_spec.task.container.command[:] = [command]

    return lambda faults, service_id: _update(faults, service_id, edit, 0)


async def roll_back(faults: Faults, service_id: str) -> None:
    """Roll back if possible. An automatic rollback leaves no previous spec."""
    with contextlib.suppress(FailedPreconditionError):
        await _update(faults, service_id, lambda service_spec: None, _PREVIOUS)


def in_sequence(seconds: float, *actions: Action) -> Action:
    """Combine actions to run `seconds` apart, ignoring API errors after the first action."""

    async def begin(faults: Faults, service_id: str) -> None:
        first, *others = actions
        await first(faults, service_id)
        for action in others:
            await asyncio.sleep(seconds)
            with contextlib.suppress(SwarmError):
                await action(faults, service_id)

    return begin


async def remove(faults: Faults, service_id: str) -> None:
    client = await control(faults)
    await client.RemoveService(api.RemoveServiceRequest(service_id=service_id), None)


async def lose_node(faults: Faults, _: str) -> None:
    host = next(iter(faults.hosts.values()))
    host.lose_power()
    await asyncio.sleep(_OUTAGE_SECONDS)
    host.start()


async def kill_manager(faults: Faults, _: str) -> None:
    """Crash the manager between two commits, then restart it."""
    faults.manager.crash()
    await asyncio.sleep(_RESTART_SECONDS)
    faults.manager.start()


async def kill_manager_at_commit(faults: Faults, _: str, *, durable: bool) -> None:
    """Crash the manager during the next commit, before or after it becomes durable."""
    faults.disk.crash_is_durable, faults.disk.crash_in = durable, 1
    await asyncio.sleep(_RESTART_SECONDS)
    faults.disk.crash_in = 0
    faults.manager.start()


async def fill_disk(faults: Faults, _: str) -> None:
    """Fail all commits for a while."""
    faults.disk.free_commits = 0
    await asyncio.sleep(_RESTART_SECONDS)
    faults.disk.free_commits = None


FAULTS: Final[Mapping[str, Action]] = {
    "the manager crashes": kill_manager,
    "the manager crashes before a commit is durable": partial(
        kill_manager_at_commit, durable=False
    ),
    "the manager crashes after a commit is durable": partial(kill_manager_at_commit, durable=True),
    "a node is lost": lose_node,
    "the disk is full": fill_disk,
}
CHANGES: Final[Mapping[str, Action]] = {
    "the service is removed": remove,
    "the service is updated again": update_to(THIRD),
    "the service is rolled back": roll_back,
}
