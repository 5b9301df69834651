"""Give a unit its lost drop-in back, and replace any supervisord that it has started meanwhile."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Final

from grpc import aio

from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import CALL_TIMEOUT_SECONDS, Control
from swarmd.ctl.client.resolve import list_stack_objects, list_tasks
from swarmd.ctl.output.render import echo_wrapped
from swarmd.ctl.supervisord import move, operations, programs, unit
from swarmd.ctl.supervisord.plan import Plan
from swarmd.ctl.supervisord.predecessor import Predecessor
from swarmd.errors import SwarmError
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.state.stack_gates import Gate, Phase
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir
from swarmd.system.service_managers.units import systemctl

_POLL_SECONDS: Final = 0.05


async def restore_unit(control: Control, plan: Plan) -> int:
    """Restore the drop-in. Each program keeps its state, whichever side runs it now."""
    settings, record = plan.settings, plan.record
    assert record is not None
    state_dir = StateDir(Path(settings.state_dir))
    if plan.rival:
        await _replace_rival(control, plan, record, plan.rival)
    else:
        await asyncio.to_thread(unit.attach, record, state_dir)
        if Gate.find(state_dir, settings.stack).phase.is_open:  # it may have lost its holder too
            await asyncio.to_thread(systemctl, "start", "--", record.name)
    echo_wrapped(f"Restored the drop-in of {record.name}", err=True)
    return 0


async def _replace_rival(
    control: Control, plan: Plan, record: StackUnit, rival: Predecessor
) -> None:
    settings, state_dir = plan.settings, StateDir(Path(plan.settings.state_dir))
    services = await list_stack_objects(control, "service", settings.stack)
    endpoint = services.pop(supervisor_programs.endpoint_name(settings.stack))
    desired = await asyncio.to_thread(_find_running, replace(plan, old=rival))
    stored = await move.list_wanted_slots(control, [item.id for item in services.values()])
    to_stop = {name: own for name in services if (own := stored[name] - desired.get(name, set()))}
    to_start = {name: own for name in services if (own := desired.get(name, set()) - stored[name])}
    echo_wrapped(f"Stopping the supervisord of {record.name} and its programs", err=True)
    try:
        await asyncio.to_thread(unit.block, record.name, settings.stack, "/run")
        await asyncio.to_thread(rival.stop, Path(settings.file))
        await asyncio.to_thread(unit.attach, record, state_dir)
        await _wait_for_node(control, endpoint.id)
        if to_stop:
            await operations.stop(control, to_stop)
        Gate.find(state_dir, settings.stack).enter(Phase.NEW)  # as in a boot, which keeps stops
        if stopping.is_stopped(endpoint.spec):
            await operations.begin(control, Deployment.START, service_ids=[endpoint.id])
        await asyncio.to_thread(systemctl, "start", "--", record.name)
        if to_start:
            await operations.start(control, to_start)
    except (OSError, SwarmError, aio.AioRpcError):
        await asyncio.to_thread(move.start_old, rival, settings)
        echo_wrapped("The stack did not start, so supervisord runs the programs again", err=True)
        raise


def _find_running(plan: Plan) -> dict[str, set[int]]:
    """Return the slots of each program that supervisord has not stopped."""
    usual = {
        name: {item.slot for item in programs.members(spec)}
        for name, spec in plan.stack.services.items()
        if supervisor_programs.identify(spec.annotations) and not stopping.is_stopped(spec)
    }
    return usual | {name: set(slots) for name, slots in move.find_exceptions(plan).items()}


async def _wait_for_node(control: Control, endpoint_id: str) -> None:
    """Wait until the node has noticed the drop-in. Until then, the manager refuses a stop."""
    async with time_limit(CALL_TIMEOUT_SECONDS):
        while any(  # noqa: ASYNC110
            tasks.is_wanted(task) and TaskCondition.UNIT_LOST.holds(task.status)
            for task in await list_tasks(control, service_ids=[endpoint_id])
        ):
            await asyncio.sleep(_POLL_SECONDS)
