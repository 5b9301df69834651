"""Check, plan and run a roll."""

import asyncio
import contextlib
import copy
import time
from dataclasses import replace
from functools import partial
from typing import Final

import click
from grpc import aio

from swarmd import api
from swarmd.api import nodes, times
from swarmd.common.concurrency import background, time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable, printable_text
from swarmd.ctl.rollout.moves import follow_changes
from swarmd.ctl.servers.logins import Logins
from swarmd.ctl.servers.roll import checks, draining, health, plan
from swarmd.ctl.servers.roll.job import Job
from swarmd.ctl.servers.roll.position import (
    CHALLENGE_SECONDS,
    Lock,
    LockLostError,
    Stored,
    require_unlocked,
)
from swarmd.ctl.servers.roll.turn import Turn
from swarmd.ctl.servers.waiting import confirm, listed, retry, wait_until_clear
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.rolls import RETIREMENT, Position, Step
from swarmd.rules.display.words import counted

_CLEANUP_SECONDS: Final = 10.0
_RESUME: Final = "Run the same command again to resume."


async def roll(control: Control, job: Job, *, dry_run: bool) -> None:
    """Print the plan and carry it out, or raise SwarmError at the first failure."""
    members = await list_all(control, "node")
    if gaps := list(checks.find_version_gaps(members, job.version)):
        raise FailedPreconditionError(listed("cannot start the roll", gaps))
    stored = await Stored.read(control)
    if stored and not dry_run:
        await require_unlocked(control, stored, CHALLENGE_SECONDS)
    if stored and stored.resumes(job.digest, time.time()):
        click.echo("Resuming the unfinished roll.")
        position = copy.deepcopy(stored.position)
    else:
        if stored and stored.position.digest != RETIREMENT:
            click.echo("Starting over: the unfinished roll has other arguments or is a day old.")
        faults = await health.read_faults(control, members)
        position = Position(job.digest, degraded=sorted(faults))
    runner = _Runner(control, job, Lock(control, position, stored))
    await runner.prepare(dry_run=dry_run)
    if dry_run:
        click.echo("This was a dry run: nothing changed.")
    else:
        await runner.run()


class _Runner:
    def __init__(self, control: Control, job: Job, lock: Lock) -> None:
        self._control = control
        self._job = job
        self._lock = lock
        self._position = lock.position
        self._logins = Logins(control.settings.hosts)
        self._place = "before the first node"

    async def prepare(self, *, dry_run: bool) -> None:
        """Log in to the remaining hosts, print the plan, and refuse it if it is unsafe."""
        job, position = self._job, self._position
        if position.node_id and not dry_run:  # it may still be rebooting
            await wait_until_clear(self._find_unready, job.timeout_seconds)
        elif unready := await self._find_unready():
            raise FailedPreconditionError(
                f"{listed('cannot start the roll', unready)}\n"
                "Repair or retire these nodes. A worker that is down is skipped once it is drained."
            )
        members = await self._list_nodes()
        remaining = plan.remaining(members, position)
        targets = [(node, await self._logins.find(node)) for node in remaining]
        await plan.show(self._control, job, position, members, targets)
        restarted = [item for item in targets if job.restarts_swarmd or item[1].is_outdated]
        if obstacles := await checks.find_obstacles(self._control, job, restarted):
            raise FailedPreconditionError(listed("cannot start the roll", obstacles))
        loss = checks.describe_quorum_loss(members)
        if loss and any(nodes.is_manager(node) for node, _ in restarted):
            plan.show_line(loss)
            if not (dry_run or job.may_lose_quorum or confirm()):
                raise FailedPreconditionError("nothing changed: use --yes to accept the loss")
            self._job = replace(job, may_lose_quorum=True)

    async def run(self) -> None:
        started_at, seconds = time.monotonic(), self._job.timeout_seconds
        await retry(self._lock.save, seconds)
        try:
            async with background(self._lock.defend()):
                await self._visit_nodes()
                self._place = "after the last node"
                await self._rebalance()
        except LockLostError:
            raise
        except asyncio.CancelledError:
            await self._give_up()
            click.echo(printable(f"The roll stopped {self._place}. {_RESUME}"), err=True)
            raise
        except (SwarmError, aio.AioRpcError) as error:
            await self._give_up()
            cause = from_rpc_error(error) if isinstance(error, aio.AioRpcError) else error
            is_hook_pending = self._job.after and self._position.node_id
            hook = "Its --after command is pending. " if is_hook_pending else ""
            raise SwarmError(f"the roll stopped {self._place}: {cause}\n{hook}{_RESUME}") from None
        await retry(self._lock.delete, seconds)
        count = counted(len(self._position.finished), "node")
        elapsed = times.format_duration(round(time.monotonic() - started_at))
        click.echo(f"{'Rebooted' if self._job.reboot else 'Updated'} {count} in {elapsed}")

    async def _visit_nodes(self) -> None:
        position, seconds = self._position, self._job.timeout_seconds
        await draining.restore_others(self._control, await self._list_nodes(), position.node_id)
        while remaining := plan.remaining(await self._list_nodes(), position):
            node, done = remaining[0], len(position.finished)
            self._place = f"at {display_name(node)}"
            click.echo(
                printable(f"[{done + 1}/{done + len(remaining)}] {display_name(node)}"), err=True
            )
            if node.id != position.node_id:
                await wait_until_clear(self._find_worsened, seconds)
                states = await retry(partial(health.read_services, self._control), seconds)
                position.running |= health.count_working(states)
                position.node_id, position.step = node.id, Step.UPDATE
                await retry(self._lock.save, seconds)
            await Turn(self._control, self._job, self._lock, self._logins, node).run()
            position.finished.append(node.id)
            position.node_id = ""
            await retry(self._lock.save, seconds)

    async def _rebalance(self) -> None:
        seconds = self._job.timeout_seconds
        request = partial(draining.request_rebalance, self._control, self._position.moved)
        if changes := await retry(request, seconds):
            click.echo(f"Rebalancing {counted(len(changes), 'replica')}", err=True)
            try:
                await follow_changes(self._control, changes, seconds, quiet=True)
            except SwarmError as error:  # a cancelled move leaves its replica running
                warn(printable_text(str(error)))
        await wait_until_clear(self._find_worsened, seconds)

    async def _give_up(self) -> None:
        """Release the lock. Unpause the node, where a crashed database could not restart."""
        position = self._position
        with contextlib.suppress(SwarmError, aio.AioRpcError, TimeoutError):
            async with time_limit(_CLEANUP_SECONDS):
                await self._lock.save(release=True)
                if position.node_id and position.step == Step.UPDATE:
                    await draining.restore(self._control, position.node_id)
                elif position.node_id and position.step == Step.RESTART and self._job.reboot:
                    await draining.unpause(self._control, position.node_id)

    async def _list_nodes(self) -> list[api.Node]:
        return await retry(partial(list_all, self._control, "node"), self._job.timeout_seconds)

    async def _find_unready(self) -> list[str]:
        return list(health.unready_nodes(await list_all(self._control, "node")))

    async def _find_worsened(self) -> list[str]:
        states = await health.read_services(self._control)
        return list(health.worsened_services(states, self._position.running))
