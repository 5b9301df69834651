"""Prepare a retirement: find the host and another manager, print the plan, and take the lock."""

import asyncio
import contextlib
import copy
import time
from collections.abc import AsyncIterator
from typing import Final

import click
from grpc import aio

from swarmd import api
from swarmd.api import nodes
from swarmd.common.concurrency import background, time_limit
from swarmd.ctl.client.connection import Control, connect, start_relay
from swarmd.ctl.client.resolve import display_name, local_node_id, resolve
from swarmd.ctl.output.table import printable, printable_text
from swarmd.ctl.servers.logins import Logins
from swarmd.ctl.servers.retire.plan import Plan, check_kind
from swarmd.ctl.servers.retire.steps import Steps
from swarmd.ctl.servers.roll import health
from swarmd.ctl.servers.roll.position import (
    CHALLENGE_SECONDS,
    Lock,
    LockLostError,
    Stored,
    require_unlocked,
)
from swarmd.ctl.servers.waiting import confirm, retry, wait_until_clear
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc import holdings
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.rolls import RETIREMENT, Position, Step

_CLEANUP_SECONDS: Final = 10.0


async def retire(
    control: Control, name: str, *, dry_run: bool, is_confirmed: bool, seconds: float
) -> None:
    """Print the plan and carry it out, or raise SwarmError at the first failure."""
    node = await _settled(control, (await resolve(control, "node", name)).id, seconds)
    check_kind(node)
    stored = await Stored.read(control)
    if stored and not dry_run:
        await require_unlocked(control, stored, CHALLENGE_SECONDS)
    position = Position(RETIREMENT, node_id=node.id)
    if stored and stored.resumes(RETIREMENT, time.time()) and stored.position.node_id == node.id:
        click.echo("Resuming the unfinished retirement.")
        position = copy.deepcopy(stored.position)
    elif stored and stored.position.digest != RETIREMENT:
        click.echo("This ends the unfinished roll, whose next run starts over.")
    position.running |= health.count_working(await health.read_services(control))

    plan = await Plan.read(control, node, position.running)
    plan.check()
    logins, server = Logins(control.settings.hosts), None
    if not nodes.is_down(node):
        try:
            server = await logins.find(node)
        except SwarmError as error:
            node = await _settled(control, node.id, seconds)  # It may have just failed, or left.
            if not nodes.is_down(node):
                advice = "If the server is lost, repeat this command once it is listed as Down."
                raise SwarmError(f"{error}\n{advice}") from error
            plan = await Plan.read(control, node, position.running)
    async with _through_other_manager(control, plan, logins) as (other, place):
        if position.step != Step.LEAVE:
            plan.show()
            if not (dry_run or is_confirmed) and (plan.lost or not server) and not confirm():
                raise FailedPreconditionError("nothing changed: use --yes to accept this")
        if dry_run:
            click.echo("This was a dry run: nothing changed.")
            return
        await _run(Steps(other, Lock(other, position, stored), plan, server, seconds), place)
    _show_result(plan, place)


async def _settled(control: Control, node_id: str, seconds: float) -> api.Node:
    """Return the node once it is known to be either ready or down."""
    node = api.Node()

    async def find_problems() -> list[str]:
        node.CopyFrom(await resolve(control, "node", node_id))
        return [] if nodes.is_down(node) else list(health.unready_nodes([node]))

    await wait_until_clear(find_problems, seconds)
    return node


@contextlib.asynccontextmanager
async def _through_other_manager(
    control: Control, plan: Plan, logins: Logins
) -> AsyncIterator[tuple[Control, str]]:
    """Yield a connection that outlasts the node's demotion, and its host if that differs."""
    node = plan.node
    if not nodes.is_manager(node) or await local_node_id(control) != node.id:
        yield control, ""
        return
    others = [item for item in plan.members if nodes.is_manager(item) and item.id != node.id]
    problem = ""
    for manager in filter(nodes.is_ready, others):
        async with contextlib.AsyncExitStack() as stack:
            try:
                host = (await logins.find(manager)).shell.host
                assert host is not None
                settings = control.settings._replace(hosts=(host,))
                relay = stack.enter_context(start_relay(settings))
                other = await stack.enter_async_context(connect(settings, relay))
            except SwarmError as error:
                problem = f"\n{error}"
                continue
            yield other, str(host)
            return
    raise FailedPreconditionError(
        f"this command is connected to {display_name(node)}, and needs another manager after its"
        f" demotion: run it there, or allow a login to one{problem}"
    )


async def _run(steps: Steps, place: str) -> None:
    lock, seconds, name = steps.lock, steps.seconds, display_name(steps.plan.node)
    resume = f"To resume, run `swarmctl node retire {name}`"
    resume += f" on a manager, such as {place}." if place else "."
    await retry(lock.save, seconds)
    try:
        async with background(lock.defend()):
            await steps.run()
    except LockLostError:
        raise
    except asyncio.CancelledError:
        await _release(lock)
        click.echo(printable(f"The retirement of {name} stopped. {resume}"), err=True)
        raise
    except (SwarmError, aio.AioRpcError) as error:
        await _release(lock)
        cause = from_rpc_error(error) if isinstance(error, aio.AioRpcError) else error
        raise SwarmError(f"the retirement of {name} stopped: {cause}\n{resume}") from None
    await retry(lock.delete, seconds)


async def _release(lock: Lock) -> None:
    with contextlib.suppress(SwarmError, aio.AioRpcError, TimeoutError):
        async with time_limit(_CLEANUP_SECONDS):
            await lock.save(release=True)


def _show_result(plan: Plan, place: str) -> None:
    if steps := [item for item in plan.lost if item.recovery]:
        click.echo(printable_text(holdings.describe("Still to recover", steps, is_lost=True)))
    name = display_name(plan.node)
    if place:
        click.echo(printable(f"{name} no longer accepts commands: use a manager, such as {place}"))
    click.echo(printable(f"{name} is retired, and none of its data was deleted"))
