"""Wait until services are as they were asked for, and show how far they are.

`judge` decides from what is in the store; `converge` asks again after each change that Watch tells.
A service counts as converged when it stayed so for the monitor period of its update settings, as
Docker's own client has it: a task that crashes right after its start is no success. What runs to
its end, a job or not, is done when its last task is.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

import click

from swarmd import api
from swarmd.api import breakers, defaults, nodes, runs
from swarmd.api import services as questions
from swarmd.api.enums import ANY_ACTION
from swarmd.clock import time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_tasks
from swarmd.ctl.commands.service.resume import list_breakers
from swarmd.ctl.output.next_run import format_next_run
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import explain_failure, explain_wait
from swarmd.ctl.rollout.progress import ProgressDisplay
from swarmd.ctl.rollout.verdicts import Progress, Verdict, evaluate
from swarmd.errors import ExitStatus

_PATIENCE_SECONDS: Final = 5.0
"""Without a word for so long where something is amiss; then it is said why."""
_LONG_SECONDS: Final = 30.0
"""… and for so long where all goes its way."""
_TRANSIENT_SECONDS: Final = 3.0
_SETTLE_SECONDS: Final = 0.05


async def converge(
    control: Control,
    service_ids: Collection[str],
    most_seconds: float | None,
    *,
    quiet: bool = False,
    is_rollback: bool = False,
) -> int:
    """Wait for all of these, and show it unless quiet; returns the command's exit status.

    `goes_back` where the command was to roll back.
    """
    display = ProgressDisplay(quiet=quiet)
    waits = [_Wait(control, one, display, is_rollback) for one in service_ids]
    try:
        async with time_limit(most_seconds):
            await asyncio.gather(*(one.run() for one in waits))
    except TimeoutError:
        display.close()
        assert most_seconds is not None
        return await _too_late(control, display, most_seconds, len(waits))
    except asyncio.CancelledError:  # Ctrl+C: only the waiting ends
        display.close()
        names = " ".join(one.spec.annotations.name for one, _ in display.last.values())
        click.echo(f"No longer waiting; it goes on: swarmctl service ps {names}", err=True)
        return ExitStatus.INTERRUPTED
    finally:
        display.close()
    for service, progress in display.last.values():
        name = service.spec.annotations.name
        if runs.has_schedule(service):
            click.echo(f"{name} runs next: {format_next_run(service, time.time())}", err=True)
        elif questions.is_per_node(service) and not progress.desired:
            click.echo(f"{name} runs nowhere yet: no node that is up is fit for it", err=True)
    failed = [both for both in display.last.values() if both[1].verdict is Verdict.FAILED]
    for service, progress in failed:
        for line in await explain_failure(control, service, progress):
            click.echo(printable(line), err=True)
    return 1 if failed else 0


async def _too_late(control: Control, display: ProgressDisplay, seconds: float, wanted: int) -> int:
    if len(display.last) < wanted:
        click.echo(f"not converged after {seconds:g} s: the manager has not answered yet", err=True)
    for service, progress in display.last.values():
        if progress.verdict is not Verdict.CONVERGED:
            why = await explain_wait(control, service, progress)
            name = service.spec.annotations.name
            click.echo(printable(f"{name}: not converged after {seconds:g} s: {why}"), err=True)
    return 1


@dataclass(slots=True)
class _Wait:
    """For one service: look again after each change, until the verdict stays."""

    control: Control
    service_id: str
    display: ProgressDisplay
    goes_back: bool
    _steady: frozenset[str] | None = None  # what ran when the wait began
    _settled: frozenset[str] = frozenset()  # the tasks that the last verdict rests on
    _since: float = field(default_factory=time.monotonic)
    _begun: float = field(default_factory=time.monotonic)
    _advised: float = 0.0  # when it was last said why it waits
    _reasons: dict[str, float] = field(default_factory=dict)  # and when each first appeared

    async def run(self) -> None:
        async with watch_changes(self.control, [self.service_id]) as changed:
            while True:
                changed.clear()
                service, progress = await self._look()
                self.display.show(service, progress)
                left = self._left(service, progress)
                if left <= 0:
                    return
                if progress.verdict is Verdict.WAITING:
                    left = await self._advise(service, progress)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), left)
                    await asyncio.sleep(_SETTLE_SECONDS)  # changes come in bursts: look once

    def _left(self, service: api.Service, progress: Progress) -> float:
        """Seconds until the verdict counts; they start over when it rests on other tasks."""
        now = time.monotonic()
        if progress.verdict is Verdict.WAITING:
            self._settled, self._since = frozenset(), now
            return _PATIENCE_SECONDS
        if progress.is_final:
            return 0.0
        if progress.task_ids != self._settled:
            self._settled, self._since = progress.task_ids, now
        return self._since + defaults.monitor(service.spec.update) - now

    async def _advise(self, service: api.Service, progress: Progress) -> float:
        """Say why it waits, if that was long enough; the seconds until it is looked at again."""
        patience = _PATIENCE_SECONDS if progress.reasons else _LONG_SECONDS
        now = time.monotonic()
        self._reasons = {reason: self._reasons.get(reason, now) for reason in progress.reasons}
        left = max(self._begun, self._advised) + patience - now
        if self._reasons:  # a healthy start also waits briefly, for its network for example
            left = max(left, min(self._reasons.values()) + _TRANSIENT_SECONDS - now)
        if left > 0:
            return left
        self.display.advise(service, await explain_wait(self.control, service, progress))
        self._advised = time.monotonic()
        return patience

    async def _look(self) -> tuple[api.Service, Progress]:
        reply, tasks, found = await asyncio.gather(
            self.control.api.GetService(api.GetServiceRequest(service_id=self.service_id)),
            list_tasks(self.control, service_ids=[self.service_id]),
            list_breakers(self.control, [self.service_id]),
        )
        service = reply.service
        if self._steady is None:
            self._steady = frozenset(t.id for t in tasks if t.status.state == api.TaskState.RUNNING)
        held = [breakers.cause(one) for one in found if breakers.suspends(one, service)]
        per_node = questions.is_per_node(service)
        there = (await list_all(self.control, "node")) if per_node else []
        able = {one.id for one in there if nodes.can_keep_tasks(one)}
        progress = evaluate(
            service,
            tasks,
            able,
            is_rollback=self.goes_back,
            breaker_reasons=held,
            already_running=self._steady,
        )
        return service, progress


@contextlib.asynccontextmanager
async def watch_changes(
    control: Control, service_ids: Iterable[str]
) -> AsyncIterator[asyncio.Event]:
    """An event that is set by each change of the services and of their tasks."""
    request = api.WatchRequest()
    for service_id in service_ids:
        request.entries.add(kind="service", action=ANY_ACTION).filters.add(id=service_id)
        request.entries.add(kind="task", action=ANY_ACTION).filters.add(service_id=service_id)
    feed = aiter(control.watch.Watch(request))
    await anext(feed)  # an empty message first: the watch stands
    changed = asyncio.Event()

    async def follow() -> None:
        async for _ in feed:
            changed.set()

    try:
        async with asyncio.TaskGroup() as group:
            following = group.create_task(follow())
            try:
                yield changed
            finally:
                following.cancel()
    except ExceptionGroup as several:  # one task failed, and the group cancelled the other
        raise several.exceptions[0] from several
