"""The stored deployments: which of them a new one waits for, and which are kept."""

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from swarmd.api import times
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentResponse
from swarmd.rules.releases import deployments
from swarmd.store import ReadTx, WriteTx

_RETAINED_PER_SUBJECT: Final = 10
_RETAINED: Final = 200
_UNLISTED_SECONDS: Final = 120.0  # lets the client of an operation reconnect and read its outcome
_WAITING_SECONDS: Final = 7 * 86_400.0  # A killed client leaves its request in the queue.


class Blocked(Exception):  # noqa: N818 - not an error
    """Raised to abandon the transaction of a deployment that has to wait."""

    def __init__(self, response: StartDeploymentResponse) -> None:
        self.response = response


def history_of(tx: ReadTx, lock: str = "") -> list[Deployment]:
    """Return the deployments that have a lock, or any lock, oldest first."""
    matching = (
        item for item in tx.deployments.find() if (lock in _locks(item) if lock else _locks(item))
    )
    return sorted(matching, key=lambda item: item.sequence)


def _locks(deployment: Deployment) -> Sequence[str]:
    """Return the locks that others wait for. An active removal has them without waiting itself."""
    if deployment.action == Deployment.REMOVAL and deployments.is_active(deployment):
        return [deployments.stack_lock(stack) for stack in deployment.scope if stack]
    return deployment.locks


def acquire(tx: ReadTx, deployment: Deployment, names: Iterable[str]) -> None:
    """Give a new deployment its locks, or raise Blocked."""
    deployment.locks[:] = sorted(set(names))
    for other in filter(deployments.is_active, history_of(tx)):
        if set(_locks(other)).intersection(deployment.locks):
            raise Blocked(StartDeploymentResponse(other=other))


def protect(deployment: Deployment, migrations: Collection[str]) -> None:
    """Raise Blocked if the deployment changes one of these running migrations."""
    for member in deployment.members:
        if member.change and member.name in migrations:
            raise Blocked(StartDeploymentResponse(migration=member.name))


def delete_old(tx: WriteTx, new: Deployment, now: float) -> None:
    """Delete the finished deployments that a new one displaces."""
    finished = [item for item in history_of(tx) if not deployments.is_active(item)]
    same = [item for item in finished if item.subject == new.subject]
    unlisted = (
        item for item in tx.deployments.find() if not (item.locks or deployments.is_active(item))
    )
    old = [item for item in unlisted if _has_expired(item, new, now)]
    if new.locks:
        old += (*same[: 1 - _RETAINED_PER_SUBJECT], *finished[: 1 - _RETAINED])
    for deployment_id in dict.fromkeys(item.id for item in old):
        tx.deployments.delete(deployment_id)


def _has_expired(unlisted: Deployment, new: Deployment, now: float) -> bool:
    age = abs(now - times.seconds(unlisted.since))
    if unlisted.state == Deployment.WAITING:
        return age > _WAITING_SECONDS
    return age > _UNLISTED_SECONDS or unlisted.sequence < new.sequence - _RETAINED
