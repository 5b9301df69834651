"""Describe the change that a `service` command has made, and report its outcome."""

import sys
import time
from collections.abc import Iterable

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import AwaitChangesRequest, Deployment
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.reconnection import optional
from swarmd.ctl.client.resolve import list_all
from swarmd.ctl.command_line.warning import format_warning
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout import following
from swarmd.ctl.rollout.advice import describe_recovery, explain_wait
from swarmd.ctl.rollout.advisor import warn_of_node_problems
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.unclean_stops import UncleanStops
from swarmd.rules.display import words
from swarmd.rules.display.next_run import format_next_run
from swarmd.rules.display.runs import describe_last
from swarmd.rules.jobs import runs
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import deployments, revisions
from swarmd.rules.releases.payload_versions import superseded_warnings
from swarmd.rules.releases.reports import summarize
from swarmd.rules.releases.verdicts import Progress

Change = AwaitChangesRequest.Change
Result = tuple[api.Service, Progress]


def of_update(old: api.Service, new: api.Service) -> Change:
    """Describe an update. If nothing changed, every replica counts, so that a failure repeats."""
    if new.spec == old.spec:
        return Change(service=new, kind=Deployment.NONE)
    only_scales = revisions.with_scale_of(new.spec, old.spec) == old.spec
    kind = Deployment.SCALE if only_scales else Deployment.UPDATE
    return Change(service=new, kind=kind, time=new.meta.updated_at)


async def follow(control: Control, operation: Deployment, options: Options, done: str) -> int:
    """Wait for the leader's decision, report it and return the exit status."""
    response = await following.wait(control, operation, lambda _: None, quiet=options.quiet)
    operation = response.deployment
    results = {
        name_of(entry.service): (entry.service, deployments.to_progress(entry))
        for entry in response.progress
    }
    changed, stops = [service for service, _ in results.values()], UncleanStops(control, ())
    await stops.wait_for_requests(changed)
    stops.warn()
    _print(map(format_warning, operation.warnings))
    has_succeeded = operation.state == Deployment.SUCCEEDED
    if result := _describe_run(operation, changed):
        _print([result])
        return 0 if has_succeeded else 1
    await _show_notes(control, changed)
    if has_succeeded:
        _show_success("" if options.quiet else done, results.values())
    else:
        await _show_failures(control, operation, results)
    return 0 if has_succeeded else 1


def _describe_run(operation: Deployment, changed: list[api.Service]) -> str:
    """Return the result of the scheduled job's run that the command started, if it has ended."""
    member = operation.members[0]
    for service in changed if member.change == Deployment.RESTART_SERVICE else ():
        if services.job_iteration(service) == member.run and not runs.active(service):
            return f"{member.name}: {describe_last(service)}"
    return ""


async def _show_notes(control: Control, changed: list[api.Service]) -> None:
    """Print what the user should know about the services, whatever the outcome."""
    for service in changed:
        if runs.has_schedule(service):
            _print([f"{name_of(service)} runs next: {format_next_run(service, time.time())}"])
        is_rollback = services.rolling_back(service) or services.rollback_ended(service)
        is_automatic = is_rollback and not service.HasField("previous_spec")
        if is_automatic and service.spec.task.container.secrets:
            with optional():
                secrets = await list_all(control, "secret")
                _print(map(format_warning, superseded_warnings(service, secrets)))
    await warn_of_node_problems(control, [service.id for service in changed])


def _show_success(verb: str, results: Iterable[Result]) -> None:
    """Print a line such as "Updated web: 2 of 2 running" for each service, on a terminal."""
    for service, progress in results if verb and sys.stderr.isatty() else ():
        counts = f": {summarize(service, progress)}" if progress.desired else ""
        _print([f"{verb} {name_of(service)}{counts}"])


async def _show_failures(
    control: Control, operation: Deployment, results: dict[str, Result]
) -> None:
    if not operation.failures:
        _print([f"The {deployments.title(operation)} did not finish: {operation.cause}"])
    for failure in operation.failures:
        message = failure.message
        if failure.delay and failure.service in results:
            with optional():
                reason = await explain_wait(control, *results[failure.service])
                message = f"{failure.service}: {failure.delay}: {reason}"
        _print([message, *(f"  | {line.expandtabs()}" for line in failure.output)])
        _print(words.release_hint(failure.output, is_read_only=failure.read_only_release))
    if operation.state == Deployment.ROLLED_BACK:
        _print([f"{operation.subject} is back at revision {operation.restored}"])
        return
    failed = {failure.service for failure in operation.failures if not failure.delay}
    scaled = {member.name for member in operation.members if member.change == Deployment.SCALE}
    for name, (service, progress) in results.items():
        with optional():
            if name in failed and not runs.is_scheduled(service):
                is_scaling = name in scaled
                _print(await describe_recovery(control, service, progress, is_scaling=is_scaling))
            elif failed.difference(results):  # a dependency has failed
                reason = await explain_wait(control, service, progress)
                _print([f"{name}: the change is stored, but has not taken effect: {reason}"])


def _print(lines: Iterable[str]) -> None:
    for line in lines:
        click.echo(printable(line), err=True)
