"""Deploy a supervisord.conf as a stack."""

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import click

from swarmd import api
from swarmd.api.protos.deployments_pb2 import StartDeploymentRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, list_labelled, list_stack_objects
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.stacks import obsolete, rollout
from swarmd.ctl.stacks.dry_run import describe_deployment
from swarmd.ctl.supervisord import detached, local_node, move, operations, repair, unit
from swarmd.ctl.supervisord.plan import Plan, make_plan
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rules.labels import STACK
from swarmd.rules.settings.node_reports import wait_for_reports
from swarmd.state.mirror import read_report
from swarmd.state.stack_gates import Gate
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir

_DEFAULT_NAME: Final = "supervisor"


async def choose_name(control: Control, path: Path) -> str:
    """Return the stack that has this file, or else the default name if that is free."""
    if name := await _find_stack(control, path):
        return name
    existing = await list_stack_objects(control, "service", _DEFAULT_NAME)
    settings = EndpointSettings.of_stack(_DEFAULT_NAME, existing)
    if existing and not (settings and settings.has_file(path)):
        raise FailedPreconditionError(
            f"stack {_DEFAULT_NAME} comes from another file, so nothing was changed:"
            " deploy its main file, or choose another name with --name"
        )
    return _DEFAULT_NAME


async def _find_stack(control: Control, path: Path) -> str:
    node_id = read_report(local_node.find_state_dir(control.settings)).get("node_id")
    services = await list_labelled(control, "service", {STACK: ""})
    for settings in filter(None, map(EndpointSettings.of_service, services)):
        if settings.node_id == node_id and settings.has_file(path):
            return settings.stack
    return ""


async def deploy_file(
    control: Control,
    path: Path,
    variables: Mapping[str, str],
    request: StartDeploymentRequest,
    options: Options,
    *,
    dry_run: bool,
) -> int:
    """Check the host, replace the file's supervisord if it has one, and return the exit status."""
    name, state_dir = request.subject, local_node.find_state_dir(control.settings)
    members = await wait_for_reports(lambda: list_all(control, "node"))
    own_id = read_report(state_dir)["node_id"]
    _check_nodes(members, own_id)
    settings = operations.DEPLOY_SETTINGS._replace(
        prune=request.prune, refuses_obsolete=options.is_daily
    )
    request.directory = str(path.parent)
    async with detached.lock(state_dir) as lock:
        if (other := await _find_stack(control, path)) not in ("", name):
            raise FailedPreconditionError(f"{path} is deployed as stack {other}: use that name")
        existing = await list_stack_objects(control, "service", name)
        previous = EndpointSettings.of_stack(name, existing)
        bound_to = previous.node_id if previous else own_id
        owner = next((node for node in members if node.id == bound_to), None)
        if owner and owner.id != own_id:
            raise FailedPreconditionError(
                f"stack {name} belongs to {display_name(owner)}, so nothing was changed: repeat"
                " this there, choose another name with --name, or remove that node first"
            )
        plan = await asyncio.to_thread(make_plan, name, path, state_dir, existing, variables)
        if await _restore_unit(lock, control, plan, dry_run=dry_run):
            # The unit's start has applied its current variables, which the plan must keep.
            existing = await list_stack_objects(control, "service", name)
            plan = await asyncio.to_thread(make_plan, name, path, state_dir, existing, variables)
        for notice in plan.stack.notices:
            warn(printable(notice))
        await obsolete.check(control, plan.stack, existing, settings)
        if plan.old:
            lines = await describe_deployment(control, plan.stack, settings)  # the manager's checks
            if not dry_run:
                return await detached.run(lock, control, move.take_over, plan, request, options)
            click.echo(f"Would stop {plan.old.title}")
            click.echo("\n".join(line for line in lines if not line.startswith(" ")))
            click.echo("All checks passed, and nothing was changed")
            return 0
    if dry_run:
        return await rollout.preview(control, plan.stack, settings, members)
    await asyncio.to_thread(plan.create_logs)
    await asyncio.to_thread(
        _prepare_gate, plan, state_dir, is_new=not existing or bound_to != own_id
    )
    return await rollout.run(
        control, plan.stack, settings, request, options=options, members=members
    )


async def _restore_unit(lock: int, control: Control, plan: Plan, *, dry_run: bool) -> bool:
    """Return whether the stack's unit had lost its drop-in, and now has it again."""
    if plan.old or not (plan.record and plan.record.has_lost_drop_in):
        return False
    if dry_run:
        restart = ", and restart its programs" if plan.rival else ""
        click.echo(f"Would restore the drop-in of {plan.record.name}{restart}")
    elif await detached.run(lock, control, repair.restore_unit, plan):
        raise SwarmError(f"the drop-in of {plan.record.name} was not restored")
    return not dry_run


def _prepare_gate(plan: Plan, state_dir: StateDir, *, is_new: bool) -> None:
    stack = plan.settings.stack
    if plan.record:
        unit.attach(plan.record, state_dir)
    elif record := StackUnit.read(state_dir, stack):  # its unit is gone, or runs supervisord again
        unit.forget(record, state_dir)
    gate = Gate.find(state_dir, stack)
    if is_new:
        gate.reset()
    elif gate.phase.is_open:
        gate.set_note("")


def _check_nodes(members: Sequence[api.Node], own_id: str) -> None:
    for node in members:
        if node.id == own_id and node.spec.availability != api.NodeSpec.ACTIVE:
            raise FailedPreconditionError(
                f"this node accepts no programs: run `swarmctl node activate {display_name(node)}`"
            )
