"""The `swarmctl service run` command, which starts a job or scheduled service on demand."""

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.replicas import require_started
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.commands.service.waiting import wait_for
from swarmd.ctl.completion import complete_names
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.service_changes import Change
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.updates import update_object
from swarmd.rules.display.runs import describe_last
from swarmd.rules.jobs import runs, schedules
from swarmd.rules.jobs.schedules import Overlap, Schedule


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service run backup
    swarmctl service run --detach backup
    """,
)
@click.argument("service_name", metavar="SERVICE", shell_complete=complete_names("service"))
@wait_options
@with_control
async def run(
    control: Control, service_name: str, *, detach: bool, quiet: bool, timeout_seconds: float | None
) -> int | None:
    """Run a job now and wait for it to finish

    The job's schedule, if any, is not affected.
    """
    service = await resolve(control, "service", service_name)
    schedule = schedules.read(service.spec)
    _check_runnable(service, schedule)
    spec = api.ServiceSpec()
    spec.CopyFrom(service.spec)
    spec.task.force_update += 1
    if schedule is not None and services.is_replicated(service):
        spec.replicated.replicas = schedule.replicas
    response = await update_object(control.call, service, api.UpdateServiceRequest(spec=spec))
    if detach:
        click.echo(service.id)
    kind = Deployment.RESTART_SERVICE if runs.is_scheduled(service) else Deployment.UPDATE
    change = Change(service=response.service, kind=kind)
    return await wait_for(control, [change], Options(detach, quiet, timeout_seconds))


def _check_runnable(service: api.Service, schedule: Schedule | None) -> None:
    name = service.spec.annotations.name
    if schedule is None and not services.is_job(service):
        raise FailedPreconditionError(
            f"{name} is not a job and has no schedule: use `swarmd restart {name}` to restart it"
        )
    require_started(service)
    runs.check_enabled(service.spec)
    replaces = schedule is not None and schedule.overlap is Overlap.REPLACE
    if runs.is_scheduled(service) and runs.active(service) and not replaces:
        raise FailedPreconditionError(
            f"{name} is already running: {describe_last(service)}; see `swarmctl service ps {name}`"
        )
