"""Describe deployments, the operations on stacks that the leader stores and runs."""

from collections.abc import Sequence
from typing import Final

from swarmd.api.protos.deployments_pb2 import Deployment, GetDeploymentResponse
from swarmd.api.protos.revisions_pb2 import StackRevision
from swarmd.rules.releases.verdicts import Progress, Verdict

OPERATIONS: Final = (Deployment.STOP, Deployment.START, Deployment.RESTART)
"""The actions that leave the releases of their services unchanged."""
_ACTIONS: Final = {
    Deployment.DEPLOY: ("stack deploy", "deployment"),
    Deployment.ROLLBACK: ("stack rollback", "rollback"),
    Deployment.STOP: ("stack stop", "stop"),
    Deployment.START: ("stack start", "start"),
    Deployment.RESTART: ("stack restart", "restart"),
    Deployment.UPDATE_SECRET: ("secret update", "update"),
    Deployment.UPDATE_CONFIG: ("config update", "update"),
    Deployment.SERVICE_CHANGE: ("service update", "update"),
    Deployment.REMOVAL: ("stack rm", "removal"),
}


def is_active(deployment: Deployment) -> bool:
    """Return whether the deployment holds its locks."""
    return deployment.state in (Deployment.RUNNING, Deployment.ROLLING_BACK)


def current_members(deployment: Deployment) -> Sequence[Deployment.Member]:
    """Return the services that an active deployment changes or waits for."""
    is_rollback = deployment.state == Deployment.ROLLING_BACK
    return deployment.rollback_members if is_rollback else deployment.members


def has_unstored_specs(deployment: Deployment) -> bool:
    """Return whether the deployment has specs that only the receiving manager's memory holds."""
    is_running = deployment.state == Deployment.RUNNING and not deployment.cause
    members = reversed(deployment.members)
    return is_running and any(member.pending and not member.staged for member in members)


def stack_lock(name: str) -> str:
    return f"stack {name}"


def stacks(deployment: Deployment) -> list[str]:
    """Return the names of the stacks that the deployment locks."""
    prefix = stack_lock("")
    return [lock.removeprefix(prefix) for lock in deployment.locks if lock.startswith(prefix)]


def command(deployment: Deployment) -> str:
    """Return the command that starts such a deployment, such as "stack deploy"."""
    return _ACTIONS.get(deployment.action, ("unknown", ""))[0]


def title(deployment: Deployment) -> str:
    """Return a phrase such as "rollback of shop"."""
    return f"{noun(deployment)} of {deployment.subject}"


def noun(deployment: Deployment) -> str:
    return _ACTIONS.get(deployment.action, ("", "deployment"))[1]


def state_name(deployment: Deployment) -> str:
    return Deployment.State.Name(deployment.state).lower().replace("_", " ")


def to_progress(entry: GetDeploymentResponse.Progress) -> Progress:
    """Convert the progress that the leader reports for one service."""
    return Progress(
        Verdict.CONVERGED if entry.is_converged else Verdict.WAITING,
        entry.converged,
        entry.desired,
        dict(sorted(entry.states.items())),
        tuple(entry.reasons),
        entry.goal,
        updated=entry.updated,
    )


def describe_kept(stack: str, history: Sequence[StackRevision]) -> str:
    """Explain why a rollback changes nothing, and how to return to an earlier release."""
    current = release = history[-1]
    for item in reversed(history):
        if item.number == release.note.restored:
            release = item
    failed = (StackRevision.FAILED, StackRevision.INTERRUPTED)
    earlier = [
        str(item.number)
        for item in history
        if item.number < release.number and item.outcome not in failed
    ]
    origin = "" if release is current else f", which restored revision {release.number}"
    return (
        f"the last failed deployment left nothing to undo, so {stack} stays at revision"
        f" {current.number}{origin}; to go further back, see"
        f" `swarmctl stack history {stack}` and run"
        f" `swarmd rollback --to {earlier[-1] if earlier else 'REVISION'} {stack}`"
    )
