"""Format deployments: their changes, their outcome and the commands that recover from a failure."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import click

from swarmd.api import times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.command_line.warning import WARNING_PREFIX, format_warning
from swarmd.ctl.output.render import daily_command, echo_wrapped, to_json
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.options import Options
from swarmd.rules.display import commits, words
from swarmd.rules.releases import deployments

_CHANGES: Final = {
    Deployment.NONE: ("none", "Unchanged service {name} (id: {id})"),
    Deployment.CREATE: ("create", "Creating service {name}"),
    Deployment.UPDATE: ("update", "Updating service {name} (id: {id})"),
    Deployment.REMOVE: ("remove", "Removing service {name}"),
    Deployment.RESTORE: ("restore", "Rolling back service {name}"),
    Deployment.RETRY: ("retry", "Retrying service {name} (id: {id})"),
    Deployment.STOP_SERVICE: ("stop", "Stopping service {name}"),
    Deployment.START_SERVICE: ("start", "Starting service {name}"),
    Deployment.RESTART_SERVICE: ("restart", "Restarting service {name}"),
    Deployment.SCALE: ("update", "Scaling service {name}"),
}
_OUTCOMES: Final = {
    Deployment.CREATE: "added",
    Deployment.UPDATE: "updated",
    Deployment.RESTORE: "restored",
    Deployment.RETRY: "retried",
    Deployment.REMOVE: "removed",
    Deployment.NONE: "unchanged",
}
_SUCCESSES: Final = {
    Deployment.DEPLOY: "Deployed {0.subject}, revision {0.revision},",
    Deployment.ROLLBACK: "Rolled back {0.subject} to revision {0.restored}",
    Deployment.STOP: "Stopped {0.subject}",
    Deployment.START: "Started {0.subject}",
    Deployment.RESTART: "Restarted {0.subject}",
    Deployment.REMOVAL: "Removed {0.subject}",
}


def _echo_error(line: str) -> None:
    prefix = next((text for text in ("  | ", WARNING_PREFIX) if line.startswith(text)), "")
    echo_wrapped(line.removeprefix(prefix), prefix, err=True)


class _Event(NamedTuple):
    line: str
    is_change: bool = False
    key: object = None
    """Distinguishes events that have the same line."""
    service: str = ""


class Log:
    """Prints each change, failure and warning of a deployment once."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._printed: set[_Event] = set()

    def update(self, deployment: Deployment) -> None:
        for event in _events(deployment, is_daily=self._options.is_daily):
            if event not in self._printed:
                self._printed.add(event)
                (self._options.report if event.is_change else _echo_error)(event.line)
                for line in self._options.differences.get(event.service, ()):
                    self._options.remark(line.strip(), "  ")


def _events(deployment: Deployment, *, is_daily: bool) -> Iterator[_Event]:
    yield from (_Event(format_warning(warning)) for warning in deployment.warnings)
    for name in deployment.new_data:
        yield _Event(f"Creating empty data directory {name}", is_change=True)
    if deployment.created_id:
        names = [member.name for member in deployment.members]
        if deployment.is_certificate:
            names.append("the proxy")
        users = ", ".join(names) or "no service yet"
        yield _Event(f"{deployment.created_name} is used by {users}")
    elif deployment.action == Deployment.ROLLBACK:
        yield from _rollback_events(deployment, deployment.members)
    elif deployment.action not in (Deployment.RESTART, Deployment.SERVICE_CHANGE):
        for member in sorted(deployment.members, key=lambda item: item.step):
            if member.builds:
                yield _Event(f"Building the release of {member.name}", is_change=True)
            is_due = not member.pending or (member.staged and deployment.detached)
            if is_due and (member.change or not is_daily):
                event = _member_event(deployment, member)
                brief = event.line.removesuffix(f" (id: {member.service_id})")
                yield event._replace(line=brief) if is_daily else event
    yield from _final_events(deployment)


def _final_events(deployment: Deployment) -> Iterator[_Event]:
    if not (deployments.is_active(deployment) or deployment.ending):
        for item in deployment.objects:
            yield _Event(f"Removing {item.kind} {item.name}", is_change=True)
    for index, failure in enumerate(deployment.failures):
        yield _Event(failure.message, key=index)
        for number, line in enumerate(failure.output):
            yield _Event(f"  | {line.expandtabs()}", key=(index, number))
        yield from map(
            _Event, words.release_hint(failure.output, is_read_only=failure.read_only_release)
        )
    if deployment.rollback_members:
        yield from _rollback_events(deployment, deployment.rollback_members)


def _member_event(deployment: Deployment, member: Deployment.Member) -> _Event:
    if member.change or deployment.action == Deployment.DEPLOY:
        return _Event(_describe_change(member), is_change=True, service=member.name)
    if member.remark:
        return _Event(f"{member.name} {member.remark}")
    if deployment.action == Deployment.START:
        return _Event(f"{member.name} is not stopped")
    return _Event(
        f"{member.name} {'is already stopped' if member.stopped else 'has already finished'}"
    )


def _rollback_events(
    deployment: Deployment, members: Iterable[Deployment.Member]
) -> Iterator[_Event]:
    name, number = deployment.subject, deployment.restored
    changed = [member for member in members if member.change]
    if not changed:
        yield _Event(f"{name} already matches revision {number}: nothing changed")
        return
    yield _Event(f"Restoring revision {number} of stack {name}", is_change=True)
    for member in changed:
        if member.pending:
            yield _Event(f"Waiting for {member.name} to finish before rolling it back")
        else:
            yield _Event(_describe_change(member), is_change=True, key="rollback")


def _describe_change(member: Deployment.Member) -> str:
    text = _CHANGES[member.change][1].format(name=member.name, id=member.service_id)
    is_restored = member.change in (Deployment.RESTORE, Deployment.CREATE)
    return f"{text} (stopped)" if is_restored and member.stopped else text


def show_outcome(deployment: Deployment, options: Options) -> None:
    """Print what happened, and the JSON form if requested."""
    if deployment.state == Deployment.SUCCEEDED:
        if (
            any(member.change for member in deployment.members)
            or deployment.action == Deployment.DEPLOY
        ):
            options.remark(_describe_success(deployment))
    elif deployment.state == Deployment.RUNNING:
        if options.is_daily:
            options.remark(f"The {deployments.title(deployment)} continues in the background")
    elif options.is_daily:
        outcome = _describe_outcome(deployment)
        if deployment.state != Deployment.ROLLED_BACK:
            outcome += f": see `{daily_command(f'status {deployment.subject}')}`"
        _echo_error(outcome)
    else:
        _echo_error(_describe_outcome(deployment))
        commands = recovery_commands(deployment)
        width = max(map(len, commands), default=0)
        for command, purpose in commands.items():
            click.echo(printable(f"  {command:<{width}}   {purpose}"), err=True)
    if options.is_json:
        click.echo(to_json(to_fields(deployment), sort_keys=True, separators=(",", ":")))


def _describe_success(deployment: Deployment) -> str:
    counts = Counter(member.change for member in deployment.members)
    if not any(counts):
        return f"Nothing changed: {deployment.subject} is still at revision {deployment.revision}"
    seconds = times.seconds(deployment.since) - times.seconds(deployment.meta.created_at)
    title = _SUCCESSES.get(deployment.action, "Updated {0.subject}").format(deployment)
    parts = (f"{counts[change]} {word}" for change, word in _OUTCOMES.items() if counts[change])
    details = (
        ""
        if deployment.scope or deployment.action in deployments.OPERATIONS
        else f": {', '.join(parts)}"
    )
    return f"{title} in {max(0.1, seconds):.1f} s{details}"


def _describe_outcome(deployment: Deployment) -> str:
    title = f"The {deployments.title(deployment)}"
    if deployment.state == Deployment.ROLLED_BACK:
        return f"{title} failed, and it is back at revision {deployment.restored}"
    if deployment.state == Deployment.CANCELLED:
        return f"{title} ended: {deployment.cause}"
    is_reported = any(failure.message == deployment.cause for failure in deployment.failures)
    text = f"{title} failed" if is_reported else f"{title} failed: {deployment.cause}"
    if deployment.rollback_on_failure and not deployment.checkpoint.revision:
        text += ", and there is no revision to roll back to"
    if deployment.action in (Deployment.STOP, Deployment.START):
        skipped = ", ".join(member.name for member in deployment.members if member.pending)
        verb = "stopped" if deployment.action == Deployment.STOP else "started"
        text += f". Not {verb}: {skipped}" if skipped else ""
    return text


def recovery_commands(deployment: Deployment) -> dict[str, str]:
    """Return the commands that help after a deployment did not succeed, with their purposes."""
    if deployment.state not in (Deployment.FAILED, Deployment.CANCELLED):
        return {}
    if deployment.interrupted or deployment.action == Deployment.REMOVAL:
        stacks = deployments.stacks(deployment)
        return {f"swarmctl stack history {name}": "list the changes" for name in stacks}
    details = {
        f"swarmctl explain {item.service}": "show details" for item in deployment.failures[-1:]
    }
    return dict(_recoveries(deployment)) | details


def _recoveries(deployment: Deployment) -> Iterator[tuple[str, str]]:
    subject, retry = deployment.subject, "try again once the cause is fixed"
    if deployment.created_id:
        undone = {item.service for item in deployment.failures if item.rolled_back}
        for kind, _, name in (lock.partition(" ") for lock in deployment.locks):
            if kind == "stack" or (kind == "service" and name not in undone):
                yield f"swarmctl {kind} rollback {name}", "use the previous version again"
    elif deployment.restored:
        yield f"swarmctl stack rollback --to {deployment.restored} {subject}", retry
        yield f"swarmctl stack history {subject}", "choose another revision"
    elif deployment.action == Deployment.DEPLOY:
        if number := deployment.checkpoint.revision:
            yield f"swarmctl stack rollback {subject}", f"return to revision {number}"
        yield f"swarmctl stack deploy -c FILE {subject}", retry
    elif deployment.locks and any(member.pending for member in deployment.members):
        yield (
            f"swarmctl {deployments.command(deployment)} {subject}",
            "continue with the other services",
        )


def to_fields(deployment: Deployment) -> dict[str, Any]:
    """Return the documented JSON form of a deployment."""
    is_active = deployments.is_active(deployment)
    return {
        "ID": deployment.id,
        "Action": deployments.command(deployment),
        "Name": deployment.subject,
        "Author": deployment.origin.author,
        "State": deployments.state_name(deployment),
        "Cause": deployment.cause,
        "StartedAt": deployment.meta.created_at.ToJsonString(),
        "FinishedAt": "" if is_active else deployment.since.ToJsonString(),
        "Revision": deployment.revision,
        "RestoredRevision": deployment.restored,
        "Commit": commits.to_json(deployment.commit),
        "CreatedID": deployment.created_id,
        "Services": _members(deployment.members),
        "RolledBackServices": _members(deployment.rollback_members),
        "Failures": [
            {"Service": item.service, "Message": item.message, "Output": list(item.output)}
            for item in deployment.failures
        ],
        "Warnings": list(deployment.warnings),
        "NewData": list(deployment.new_data),
        "Advice": list(recovery_commands(deployment)),
    }


def _members(members: Iterable[Deployment.Member]) -> list[dict[str, Any]]:
    return [
        {
            "Name": member.name,
            "ID": member.service_id,
            "Change": _CHANGES[member.change][0],
            "Pending": member.pending,
        }
        for member in members
    ]
