"""Run the known tasks of a node whose certificate or key is unusable."""

import asyncio
import contextlib
from random import Random
from typing import Final, NoReturn

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.errors import CorruptStateError, UnauthenticatedError, UnavailableError
from swarmd.ipc.messages import Failed, Status
from swarmd.ipc.parent_link import ParentLink
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir
from workers.agent.agent import Agent
from workers.agent.common.problems import Problems
from workers.agent.common.remotes import Remotes
from workers.agent.executors.choose import Engines
from workers.agent.tasks.task_db import TaskDb
from workers.agent.wiring.runtime import NodeHost, Runtime

_REPAIR_SECONDS: Final = 3.0  # for this node's manager to issue a new certificate
_POLL_SECONDS: Final = 0.5


async def run_offline(
    link: ParentLink,
    error: CorruptStateError,
    *,
    engines: Engines,
    problems: Problems,
    clock: Clock,
    rng: Random,
) -> NoReturn:
    """Run the tasks until the files are usable again, and then raise so that the agent restarts.

    Without any tasks, raise `error` at once.
    """
    state_dir, remotes = StateDir(link.config.state_dir), Remotes(rng)

    def dial(_address: str) -> NoReturn:
        raise UnauthenticatedError(str(error))

    async def describe() -> api.NodeDescription:
        return api.NodeDescription()

    async with TaskDb(state_dir, clock, problems) as db:
        if not any(record.assigned for record in db.records):
            link.report(Status({"tasks": "0"}))
            raise error
        runtime = Runtime(
            link,
            db.records[0].task.node_id,
            host=NodeHost(state_dir),
            engines=engines,
            db=db,
            dial=dial,
            remotes=remotes,
            problems=problems,
            clock=clock,
            rng=rng,
        )
        agent = Agent(  # It never runs, and so never has a session.
            dial=dial,
            describe=describe,
            configure=runtime.configure,
            on_message=lambda _: None,
            tasks=runtime.tasks,
            reporter=runtime.reporter,
            remotes=remotes,
            peers=state_dir.remotes,
            clock=clock,
            rng=rng,
        )
        async with runtime.running(agent) as (group, _):
            group.create_task(_follow_parent(link, runtime))
            group.create_task(_give_up(link, runtime, error, clock))
            while not await asyncio.to_thread(_is_usable, state_dir):
                await clock.sleep(_POLL_SECONDS)
            raise UnavailableError("this node's certificate was restored: restarting the agent")


async def _follow_parent(link: ParentLink, runtime: Runtime) -> None:
    async for message in link.updates():
        runtime.handle(message)


async def _give_up(link: ParentLink, runtime: Runtime, error: Exception, clock: Clock) -> None:
    await clock.sleep(_REPAIR_SECONDS)
    link.report(Failed(str(error), transient=True))
    runtime.tasks.contact.give_up()


def _is_usable(state_dir: StateDir) -> bool:
    with contextlib.suppress(CorruptStateError, OSError):
        return NodeCertificates.load(state_dir) is not None
    return False
