"""Wait for services to reach their desired state.

Each service is evaluated again whenever the Watch API reports a change. As in the Docker CLI, it
must remain stable for its update monitor period, so a task that crashes just after starting does
not count as a success. A service whose tasks run to completion has converged when the last one
completes.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import click

from swarmd import api
from swarmd.api import defaults, nodes, services
from swarmd.api.enums import ANY_ACTION
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import breakers
from swarmd.api.releases import canaries
from swarmd.api.releases.reports import (
    describe_failure,
    describe_pause,
    describe_unreachable_port,
)
from swarmd.api.releases.verdicts import Progress, Verdict, awaits_restart, evaluate, without_slots
from swarmd.api.replicas import failures
from swarmd.api.tasks import is_serving
from swarmd.common.concurrency import OwnedTasks, cancel_and_wait, time_limit
from swarmd.ctl.client.breakers import list_breakers
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import NameCache, list_all, list_tasks
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import (
    describe_recovery,
    explain_wait,
    fetch_log_tail,
    with_output,
)
from swarmd.ctl.rollout.advisor import (
    BLOCKED_ADVICE_SECONDS,
    Advisor,
)
from swarmd.ctl.rollout.progress import ProgressDisplay
from swarmd.ctl.rollout.service_changes import show_notes, show_success
from swarmd.ctl.rollout.unclean_stops import UncleanStops
from swarmd.errors import ExitStatus

Slots = Collection[int | str]
_UPDATE_START_SECONDS: Final = 2.0
_PAUSE_FACTOR: Final = 4  # times the duration of a poll, so that polls do not slow down the manager
_MAX_PAUSE_SECONDS: Final = 0.5


async def converge(
    control: Control,
    service_ids: Collection[str],
    timeout_seconds: float | None,
    *,
    quiet: bool = False,
    is_rollback: bool = False,
    is_restart: bool = False,
    done: str = "",
    unchanged: Collection[str] = (),
    stop_on_failure: bool = False,
    failed_slots: Mapping[str, Slots | None] | None = None,
) -> int:
    """Wait for the services to converge, and return the command's exit status.

    If `is_rollback` is set, the user requested a rollback, so a completed rollback is a success.
    The same applies to the `unchanged` services, whose rollbacks precede this command.
    `failed_slots` has the replicas to ignore, by service, if an update was already paused.
    If `is_restart` is set, the old tasks do not count while the update has yet to begin.
    `done`, such as "Updated", begins the line that reports a success on a terminal.
    """
    display = ProgressDisplay(quiet=quiet)
    waiters = [
        _ServiceWaiter(
            control,
            service_id,
            display,
            is_rollback or service_id in unchanged,
            (failed_slots or {}).get(service_id),
            is_restart,
        )
        for service_id in service_ids
    ]
    stops = UncleanStops(control, service_ids)
    try:
        async with stops.watching():
            async with time_limit(timeout_seconds):
                await _run_waiters(waiters, stop_on_failure=stop_on_failure)
            display.close()
            await stops.wait_for_requests(service for service, _ in display.last.values())
    except TimeoutError:
        display.close()
        assert timeout_seconds is not None
        return await _report_timeout(control, display, timeout_seconds, len(waiters))
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        display.close()
        names = " ".join(service.spec.annotations.name for service, _ in display.last.values())
        click.echo(f"Continuing in the background; see swarmctl service ps {names}", err=True)
        return ExitStatus.INTERRUPTED
    finally:
        display.close()
    for service, progress in display.last.values():
        name = service.spec.annotations.name
        if services.is_per_node(service) and not (progress.desired or runs.has_schedule(service)):
            click.echo(f"{name} has no tasks yet: no available node is suitable", err=True)
        elif warning := describe_unreachable_port(service, progress):
            warn(printable(warning))
    stops.warn()
    for warning in filter(None, (waiter.warning for waiter in waiters)):
        warn(warning)
    await show_notes(control, [service for service, _ in display.last.values()])
    failed = [entry for entry in display.last.values() if entry[1].verdict is Verdict.FAILED]
    for service, progress in failed:
        for line in await _explain_failure(control, service, progress):
            click.echo(printable(line), err=True)
    show_success("" if failed or quiet else done, display.last.values())
    return 1 if failed else 0


async def _explain_failure(control: Control, service: api.Service, progress: Progress) -> list[str]:
    """Return lines with the failure, the failed task's last output and suggested commands."""
    task = progress.failed_task
    name = service.spec.annotations.name
    hostname = ""
    if task and services.is_per_node(service):
        hostname = (await NameCache(control).by_id("node")).get(task.node_id, task.node_id)
    lines = [f"{name}: {describe_failure(service, progress, hostname)}"]
    if task and failures.has_output(task):
        lines += [f"  | {line}" for line in await fetch_log_tail(control, task.id)]
    if task and (first := failures.first(task)):
        lines += await with_output(
            control, f"{name}: its first attempt{failures.describe(first.err)}", first
        )
    return lines + await describe_recovery(control, service, progress)


async def _run_waiters(waiters: Iterable["_ServiceWaiter"], *, stop_on_failure: bool) -> None:
    owned = OwnedTasks()
    running = [owned.start(waiter.run()) for waiter in waiters]
    try:
        for finished in asyncio.as_completed(running):
            if await finished is Verdict.FAILED and stop_on_failure:
                return
    finally:
        await cancel_and_wait(*running)  # This also discards the errors after the first.


async def _report_timeout(
    control: Control, display: ProgressDisplay, seconds: float, service_count: int
) -> int:
    if len(display.last) < service_count:
        click.echo(f"not converged after {seconds:g} s: the manager has not responded", err=True)
    for service, progress in display.last.values():
        if progress.verdict is not Verdict.CONVERGED:
            reason = await explain_wait(control, service, progress)
            name = service.spec.annotations.name
            click.echo(printable(f"{name}: not converged after {seconds:g} s: {reason}"), err=True)
    return 1


@dataclass(slots=True)
class _ServiceWaiter:
    """A loop that evaluates one service after each change until the verdict is stable."""

    control: Control
    service_id: str
    display: ProgressDisplay
    is_rollback: bool
    failed_slots: Slots | None
    is_restart: bool = False
    warning: str = ""
    _already_running: frozenset[str] | None = None  # task IDs at the first poll
    _verdict_task_ids: frozenset[str] = frozenset()
    _began: float = field(default_factory=time.monotonic)
    _stable_since: float = field(default_factory=time.monotonic)

    async def run(self) -> Verdict:
        advisor = Advisor(self.control, self.display)
        async with watch_changes(self.control, [self.service_id]) as changed:
            while True:
                changed.clear()
                started_at = time.monotonic()
                service, progress = await self._poll()
                pause = min(_PAUSE_FACTOR * (time.monotonic() - started_at), _MAX_PAUSE_SECONDS)
                self.display.show(service, progress)
                remaining = self._seconds_until_stable(service, progress)
                if remaining <= 0:
                    return progress.verdict
                if progress.verdict is Verdict.WAITING:
                    remaining = min(await advisor.advise(service, progress), _UPDATE_START_SECONDS)
                with contextlib.suppress(TimeoutError):
                    async with time_limit(remaining):
                        await asyncio.sleep(pause)
                        await changed.wait()

    def _seconds_until_stable(self, service: api.Service, progress: Progress) -> float:
        """Return the rest of the monitor period, which restarts if the set of tasks changes."""
        now = time.monotonic()
        if progress.verdict is Verdict.WAITING:
            self._verdict_task_ids, self._stable_since = frozenset(), now
            return BLOCKED_ADVICE_SECONDS
        if progress.is_final:
            return 0.0
        if progress.task_ids != self._verdict_task_ids:
            self._verdict_task_ids, self._stable_since = progress.task_ids, now
        return self._stable_since + defaults.monitor(service.spec.update) - now

    async def _poll(self) -> tuple[api.Service, Progress]:
        response, tasks, open_breakers = await asyncio.gather(
            self.control.api.GetService(api.GetServiceRequest(service_id=self.service_id)),
            list_tasks(self.control, service_ids=[self.service_id]),
            list_breakers(self.control, [self.service_id]),
        )
        service = canaries.as_update(response.service)
        if self.failed_slots is not None:
            view, tasks = without_slots(service, tasks, self.failed_slots)
            self.warning = "" if view is service else describe_pause(service, view)
            service = view
        if self._already_running is None:
            self._already_running = frozenset(task.id for task in tasks if is_serving(task))
        breaker_reasons = [
            breakers.summary(breaker)
            for breaker in open_breakers
            if breakers.suspends(breaker, service)
        ]
        per_node = services.is_per_node(service)
        members = (await list_all(self.control, "node")) if per_node else []
        available = {node.id for node in members if nodes.can_keep_tasks(node)}
        progress = evaluate(
            service,
            tasks,
            available,
            is_rollback=self.is_rollback,
            breaker_reasons=breaker_reasons,
            already_running=self._already_running,
        )
        is_early = time.monotonic() < self._began + _UPDATE_START_SECONDS
        if (self.is_restart and progress.desired and awaits_restart(service, tasks)) or (
            is_early and _may_await_update(service, tasks)
        ):
            progress = replace(progress, verdict=Verdict.WAITING, is_final=False)
        return service, progress


def _may_await_update(service: api.Service, tasks: Iterable[api.Task]) -> bool:
    """Return whether outdated tasks serve, although the manager has not begun an update."""
    return not service.HasField("update_status") and any(
        is_serving(task) and task.spec.container != service.spec.task.container for task in tasks
    )


@contextlib.asynccontextmanager
async def watch_changes(
    control: Control, service_ids: Iterable[str]
) -> AsyncIterator[asyncio.Event]:
    """Yield an event that is set whenever one of the services or their tasks changes."""
    request = api.WatchRequest()
    for service_id in service_ids:
        request.entries.add(kind="service", action=ANY_ACTION).filters.add(id=service_id)
        request.entries.add(kind="task", action=ANY_ACTION).filters.add(service_id=service_id)
    stream = aiter(control.watch.Watch(request))
    await anext(stream)  # an initial empty message confirms that the watch is established
    changed = asyncio.Event()

    async def follow() -> None:
        async for _ in stream:
            changed.set()

    try:
        async with asyncio.TaskGroup() as group:
            follower = group.create_task(follow())
            try:
                yield changed
            finally:
                follower.cancel()
    except ExceptionGroup as errors:  # one task failed, and the group cancelled the other
        raise errors.exceptions[0] from errors
