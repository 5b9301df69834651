"""Start a deployment on the manager, and follow it to its end."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Final

import click

from swarmd import api
from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.deployments import NO_LIMIT_SECONDS, Calls, start_deployment, start_operation
from swarmd.ctl.client.reconnection import optional
from swarmd.ctl.client.resolve import list_named
from swarmd.ctl.rollout import reporting as output
from swarmd.ctl.rollout import unmanaged_code
from swarmd.ctl.rollout.advice import fetch_log_tail
from swarmd.ctl.rollout.advisor import Advisor, warn_of_node_problems
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.progress import ProgressDisplay
from swarmd.ctl.rollout.unclean_stops import UncleanStops
from swarmd.errors import ExitStatus
from swarmd.rules.display.next_run import format_next_run
from swarmd.rules.jobs import runs
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import deployments

_LOG_SECONDS: Final = 15.0


async def run_deployment(
    control: Control,
    request: StartDeploymentRequest,
    options: Options,
    prepare: Callable[[StartDeploymentRequest], Awaitable[None]] | None = None,
) -> int:
    """Start and follow a deployment, and return the command's exit status."""
    request.detached = options.detach
    request.timeout_seconds = min(options.timeout_seconds or 0, NO_LIMIT_SECONDS)
    deployment = await start_deployment(control, request, options.lock_timeout, prepare)
    return await follow(control, deployment, options)


async def run_operation(
    control: Control,
    request: messages.StartOperationRequest,
    options: Options,
    on_start: Callable[[], None] = lambda: None,
) -> int:
    """Stop, start or restart services on the manager, and return the exit status."""
    operation = await start_operation(control, request, options.timeout_seconds)
    on_start()
    return await follow(control, operation, options)


async def follow(control: Control, deployment: Deployment, options: Options) -> int:
    """Report a deployment's progress and outcome, and return the command's exit status."""
    # The manager reports those of an operation itself.
    stops = UncleanStops(
        control, (item.service_id for item in deployment.members if not deployment.scope)
    )
    async with stops.watching():
        result = await _follow(control, deployment, options, stops)
    stops.warn()
    if result is None:
        return ExitStatus.INTERRUPTED
    if not options.detach:
        await warn_of_node_problems(control, [member.service_id for member in result.members])
    output.show_outcome(result, options)
    if note := await _describe_code(control, result):
        options.remark(note)
    return 0 if result.state in (Deployment.SUCCEEDED, Deployment.RUNNING) else 1


async def _describe_code(control: Control, deployment: Deployment) -> str:
    """Return a note if a deployment or rollback may seem to have changed a program's code."""
    if deployment.state != Deployment.SUCCEEDED:
        return ""
    changed = {member.name for member in deployment.members if member.change}
    if deployment.action == Deployment.ROLLBACK:
        restored = await _list_services(control, deployment)
        return unmanaged_code.describe_rollback(s for s in restored if name_of(s) in changed)
    if deployment.action == Deployment.DEPLOY and not changed:
        return unmanaged_code.describe_unchanged(await _list_services(control, deployment))
    return ""


async def _follow(
    control: Control, deployment: Deployment, options: Options, stops: UncleanStops
) -> Deployment | None:
    """Return the last state of the deployment, or None after Ctrl+C."""
    if deployment.created_id and not options.is_json:
        click.echo(deployment.created_id)
    try:
        response = await wait(
            control,
            deployment,
            output.Log(options).update,
            quiet=options.quiet,
            detach=options.detach,
        )
        deployment = response.deployment
        services = await _list_services(control, deployment)
        await stops.wait_for_requests(() if options.detach else services)
        _show_next_runs(deployment, services)
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        command = f"deployment attach {deployment.id}" if deployment.locks else "status"
        click.echo(f"Continuing in the background; see swarmctl {command}", err=True)
        return None
    return deployment


async def wait(
    control: Control,
    deployment: Deployment,
    report: Callable[[Deployment], None],
    *,
    quiet: bool,
    detach: bool = False,
) -> messages.GetDeploymentResponse:
    """Show the progress until the deployment ends. `report` receives each of its versions."""
    response = messages.GetDeploymentResponse(deployment=deployment)
    calls = Calls(control, deployment.id)
    advisors: dict[str, Advisor] = {}
    outputs: dict[str, list[str]] = {}
    with contextlib.closing(ProgressDisplay(quiet=quiet)) as display:
        report(deployment)
        while deployments.is_active(deployment) and not (detach and _is_applied(deployment)):
            for entry in (entry for entry in response.progress if not entry.is_converged):
                advisor = advisors.setdefault(entry.service.id, Advisor(control, display))
                with optional():  # the next call waits for a manager
                    await advisor.advise(entry.service, deployments.to_progress(entry))
            response = await calls.poll(deployment)
            deployment = response.deployment
            await _add_missing_output(control, deployment, outputs)
            with display.replacing():
                report(deployment)
                for entry in response.progress:
                    display.show(entry.service, deployments.to_progress(entry))
    return response


async def _add_missing_output(
    control: Control, deployment: Deployment, known: dict[str, list[str]]
) -> None:
    """Fetch the output for which the manager did not wait, so as not to delay a rollback."""
    hidden = ["REDACTED"] if deployment.scope else []
    missing = [
        item for item in deployment.failures if item.task_id and list(item.output) in ([], hidden)
    ]
    task_ids = [item.task_id for item in missing if item.task_id not in known]
    tails = await asyncio.gather(*(fetch_log_tail(control, key, _LOG_SECONDS) for key in task_ids))
    known.update(zip(task_ids, tails, strict=True))
    for failure in missing:
        failure.output[:] = known[failure.task_id]


def _is_applied(deployment: Deployment) -> bool:
    """Return whether the deployment has made or staged all of its changes."""
    is_pending = any(member.pending and not member.staged for member in deployment.members)
    return deployment.state == Deployment.RUNNING and not is_pending


async def _list_services(control: Control, deployment: Deployment) -> list[api.Service]:
    """Return the services that a finished deployment has left running."""
    if not deployments.is_active(deployment) and deployment.action != Deployment.STOP:
        with optional():
            names = (member.name for member in deployment.members)
            return list((await list_named(control, "service", names)).values())
    return []


def _show_next_runs(deployment: Deployment, services: list[api.Service]) -> None:
    is_start = deployment.action in (Deployment.DEPLOY, Deployment.START)
    if is_start and deployment.state == Deployment.SUCCEEDED:
        for service in filter(runs.has_schedule, services):
            next_run = format_next_run(service, time.time())
            click.echo(f"{service.spec.annotations.name} runs next: {next_run}", err=True)
