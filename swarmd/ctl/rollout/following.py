"""Start a deployment on the manager, and follow it to its end."""

import asyncio
import contextlib
import functools
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final

import click
from grpc import aio

from swarmd.api.display.next_run import format_next_run
from swarmd.api.jobs import runs
from swarmd.api.labels import STACK
from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.releases import deployments
from swarmd.command_line.timeouts import Timeout
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.deployments import Starter, UnsupportedError, call
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.ignored_flags import IndependentOption
from swarmd.ctl.output import deployments as output
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import fetch_log_tail
from swarmd.ctl.rollout.converge import Advisor, warn_of_node_problems
from swarmd.ctl.rollout.progress import ProgressDisplay
from swarmd.ctl.rollout.unclean_stops import UncleanStops
from swarmd.errors import ExitStatus

Command = Callable[..., Any]
_NO_LIMIT_SECONDS: Final = 1e9


@dataclass(frozen=True, slots=True)
class Options:
    """The flags that all deployments share."""

    detach: bool = False
    quiet: bool = False
    timeout_seconds: float | None = None
    lock_timeout: float | None = None
    is_json: bool = False

    def report(self, line: str) -> None:
        """Print a line that describes a change. JSON output keeps standard output to itself."""
        if not self.quiet:
            click.echo(printable(line), err=self.is_json)


class _LockTimeout(Timeout):
    def convert(self, value: Any, param: Any, ctx: Any) -> float:
        return 0.0 if value in ("0", "0s") else super().convert(value, param, ctx)


_LOG_SECONDS: Final = 15.0
FORMAT_OPTION: Final = click.option(
    "--format",
    "output_format",
    type=click.Choice(("text", "json")),
    default="text",
    help="Print the result as text (the default) or as a JSON object",
)
QUIET_OPTION: Final = click.option(
    "-q", "--quiet", cls=IndependentOption, is_flag=True, help="Only print errors and warnings"
)
_OPTIONS: Final = (
    click.option("-d", "--detach/--no-detach", help="Do not wait for the services to converge"),
    QUIET_OPTION,
    click.option(
        "--timeout",
        "timeout_seconds",
        cls=IndependentOption,  # the leader applies it to a detached deployment too
        type=Timeout(),
        help="Fail after this time, such as 90 (seconds) or 5m (default: no limit)",
    ),
    click.option(
        "--lock-timeout",
        type=_LockTimeout(),
        help="Maximum time to wait for another deployment; 0 fails at once (default: --timeout)",
    ),
    FORMAT_OPTION,
)


def deployment_options(command: Command) -> Command:
    """Add the shared flags to a command, which receives them as `options`."""

    @functools.wraps(command)
    def collect(
        *arguments: Any,
        detach: bool,
        quiet: bool,
        timeout_seconds: float | None,
        lock_timeout: float | None,
        output_format: str,
        **flags: Any,
    ) -> Any:
        lock_timeout = timeout_seconds if lock_timeout is None else lock_timeout
        options = Options(detach, quiet, timeout_seconds, lock_timeout, output_format == "json")
        return command(*arguments, options=options, **flags)

    for option in reversed(_OPTIONS):
        option(collect)
    return collect


async def run_deployment(
    control: Control,
    request: StartDeploymentRequest,
    options: Options,
    fallback: Callable[[], Awaitable[int]],
    prepare: Callable[[StartDeploymentRequest], Awaitable[None]] | None = None,
) -> int:
    """Start and follow a deployment, or run `fallback` if the managers cannot store it."""
    request.detached = options.detach
    request.timeout_seconds = min(options.timeout_seconds or 0, _NO_LIMIT_SECONDS)
    try:
        deployment = await Starter(control, options.lock_timeout).start(request, prepare)
    except UnsupportedError as error:
        if options.is_json:
            raise UnsupportedError(f"cannot use --format json: {error}") from error
        click.echo(
            printable(f"warning: this command takes no lock and must not be interrupted: {error}"),
            err=True,
        )
        return await fallback()
    return await follow(control, deployment, options)


async def follow(control: Control, deployment: Deployment, options: Options) -> int:
    """Report a deployment's progress and outcome, and return the command's exit status."""
    stops = UncleanStops(control, (member.service_id for member in deployment.members))
    async with stops.watching():
        status = await _follow(control, deployment, options)
    stops.warn()
    return status


async def _follow(control: Control, deployment: Deployment, options: Options) -> int:
    log, display = output.Log(options.report), ProgressDisplay(quiet=options.quiet)
    advisors: dict[str, Advisor] = {}
    outputs: dict[str, list[str]] = {}
    if deployment.created_id and not options.is_json:
        click.echo(deployment.created_id)
    try:
        log.update(deployment)
        while deployments.is_active(deployment) and not _can_detach(deployment, options):
            request = messages.GetDeploymentRequest(
                id=deployment.id, known_version=deployment.meta.version.index
            )
            response = await call(control, "GetDeployment", request)
            deployment = response.deployment
            await _add_missing_output(control, deployment, outputs)
            with display.replacing():
                log.update(deployment)
                for entry in response.progress:
                    display.show(entry.service, deployments.to_progress(entry))
            for entry in (entry for entry in response.progress if not entry.is_converged):
                advisor = advisors.setdefault(entry.service.id, Advisor(control, display))
                with contextlib.suppress(aio.AioRpcError):  # the next call waits for a manager
                    await advisor.advise(entry.service, deployments.to_progress(entry))
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        display.close()
        click.echo(
            f"Continuing in the background; see swarmctl deployment attach {deployment.id}",
            err=True,
        )
        return ExitStatus.INTERRUPTED
    finally:
        display.close()
    output.show_outcome(deployment, is_json=options.is_json)
    if not options.detach:
        await warn_of_node_problems(control, [member.service_id for member in deployment.members])
    if deployment.state == Deployment.SUCCEEDED:
        await _show_next_runs(control, deployment)
    return 0 if deployment.state in (Deployment.SUCCEEDED, Deployment.RUNNING) else 1


async def _add_missing_output(
    control: Control, deployment: Deployment, known: dict[str, list[str]]
) -> None:
    """Fetch the output for which the manager did not wait, so as not to delay a rollback."""
    missing = [item for item in deployment.failures if item.task_id and not item.output]
    task_ids = [item.task_id for item in missing if item.task_id not in known]
    tails = await asyncio.gather(*(fetch_log_tail(control, key, _LOG_SECONDS) for key in task_ids))
    known.update(zip(task_ids, tails, strict=True))
    for failure in missing:
        failure.output[:] = known[failure.task_id]


def _can_detach(deployment: Deployment, options: Options) -> bool:
    """Return whether the deployment has made all of its changes and the user will not wait."""
    is_applied = not any(member.pending for member in deployment.members)
    return options.detach and is_applied and deployment.state == Deployment.RUNNING


async def _show_next_runs(control: Control, deployment: Deployment) -> None:
    if deployment.action not in (Deployment.DEPLOY, Deployment.START):
        return
    with contextlib.suppress(aio.AioRpcError):  # this must not change the exit status
        for service in await list_labelled(control, "service", {STACK: deployment.subject}):
            if runs.has_schedule(service):
                next_run = format_next_run(service, time.time())
                click.echo(f"{service.spec.annotations.name} runs next: {next_run}", err=True)
