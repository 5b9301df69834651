"""Decide the outcome of a `service` command's changes in the client."""

from collections.abc import Sequence

import click

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import moves
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.releases import canaries
from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_tasks
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.service_changes import Change
from swarmd.ctl.swarmkit.converge import Slots, converge, watch_changes


async def wait_for(control: Control, changes: Sequence[Change], options: Options, done: str) -> int:
    """Wait for the services, and return the command's exit status."""
    if changes[0].kind == Deployment.RESTART_SERVICE:
        return await _wait_for_run(control, changes[0].service, options.timeout_seconds)
    failed_slots = {item.service.id: await _find_failed_slots(control, item) for item in changes}
    return await converge(
        control,
        failed_slots.keys(),
        options.timeout_seconds,
        quiet=options.quiet,
        done=done,
        unchanged=[
            service.id
            for service in (item.service for item in changes)
            if services.rolling_back(service) or services.rollback_ended(service)
        ],
        failed_slots=failed_slots,
    )


async def _find_failed_slots(control: Control, change: Change) -> Slots | None:
    """Return the slots that a paused update had reached, if the change leaves it paused."""
    service, changed_at = change.service, times.seconds(change.time)
    is_paused = services.update_paused(canaries.as_update(service)) and not services.is_job(service)
    if change.kind != Deployment.SCALE or not is_paused:
        return None
    return {
        moves.slot_of(task)
        for task in await list_tasks(control, service_ids=[service.id])
        if task.spec_version == service.spec_version
        and task.desired_state != api.TaskState.REMOVE
        and not 0 < changed_at <= tasks.created(task)
    }


async def _wait_for_run(
    control: Control, started: api.Service, timeout_seconds: float | None
) -> int:
    """Wait for the run to finish, print its result and return the exit status."""
    name, iteration = started.spec.annotations.name, services.job_iteration(started)
    try:
        async with time_limit(timeout_seconds), watch_changes(control, [started.id]) as changed:
            while True:
                changed.clear()
                request = api.GetServiceRequest(service_id=started.id)
                service = (await control.api.GetService(request)).service
                if services.job_iteration(service) != iteration:
                    click.echo(f"{name}: run {iteration} was replaced by a newer run", err=True)
                    return 1
                if not runs.is_running(service):
                    click.echo(printable(f"{name}: {service.update_status.message}"), err=True)
                    return int(runs.has_failed(service))
                await changed.wait()
    except TimeoutError:
        click.echo(f"{name}: run {iteration} did not finish within {timeout_seconds:g} s", err=True)
        return 1
