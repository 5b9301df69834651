"""Decide between the requests to deploy or roll back a stack: the last one wins.

A waiting request is a stored Deployment without a lock, and a stack has at most one. Its client
keeps the specs, because it has to prepare them again after each other deployment.
"""

from random import Random
from typing import Final

from swarmd.api import times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import FailedPreconditionError
from swarmd.rules.releases import deployments
from swarmd.store import ReadTx, WriteTx
from workers.manager.control import restore
from workers.manager.deployments import outcomes

_SCRIPT_SECONDS: Final = 3600.0  # between the end of a script's deployment and its rollback


def enqueue(tx: WriteTx, request: Deployment, revision: int, now: float, rng: Random) -> Deployment:
    """Store a waiting request. A rollback also ends the deployment that it would wait for."""
    stack, author = request.subject, request.origin.author or "another client"
    if request.action == Deployment.ROLLBACK:
        if revision:  # A mistake must not end anything.
            restore.check_revision(tx, restore.read_stack(tx, stack, now), revision)
        for other in _active(tx, stack):
            if other.action == Deployment.ROLLBACK and not revision:
                raise _refusal(other, "is still running")
            if revision or other.state == Deployment.RUNNING:  # It is not already going back.
                ended = tx.deployments.copy(other.id)
                outcomes.cancel(tx, ended, f"a rollback by {author}", now, rng)
                tx.deployments.update(ended)
    replace_waiting(tx, stack, request, now)
    request.state, request.scope[:] = Deployment.WAITING, [stack]
    return tx.deployments.create(request)


def replace_waiting(tx: WriteTx, stack: str, successor: Deployment, now: float) -> None:
    """Fail the stack's waiting request, if it has one."""
    author = successor.origin.author or "another client"
    for other in tx.deployments.find():
        if other.state == Deployment.WAITING and other.subject == stack:
            replaced = tx.deployments.copy(other.id)
            replaced.state, replaced.interrupted = Deployment.FAILED, True
            replaced.cause = (
                f"a later {deployments.noun(successor)} by {author} replaced it before it started"
            )
            replaced.since.CopyFrom(times.timestamp(now))
            tx.deployments.update(replaced)


def check_script(tx: ReadTx, rollback: Deployment, now: float) -> None:
    """Refuse the plain rollback of a script if it could undo another client's deployment."""
    for other in _active(tx, rollback.subject):
        if other.action in (Deployment.DEPLOY, Deployment.ROLLBACK):
            raise _refusal(other, "is still running")
    known = (item for item in tx.deployments.find() if item.subject == rollback.subject)
    attempts = sorted(
        (item for item in known if item.action == Deployment.DEPLOY), key=lambda item: item.sequence
    )
    own = [item for item in attempts if item.session == rollback.session]
    if not own or now - times.seconds(own[-1].since) > _SCRIPT_SECONDS:
        return
    if own[-1] is not attempts[-1]:
        raise _refusal(attempts[-1], "came after this script's own")


def _active(tx: ReadTx, stack: str) -> list[Deployment]:
    lock = deployments.stack_lock(stack)
    return [
        item for item in filter(deployments.is_active, tx.deployments.find()) if lock in item.locks
    ]


def _refusal(other: Deployment, reason: str) -> FailedPreconditionError:
    stack = other.subject
    return FailedPreconditionError(
        f"the {deployments.title(other)} by {other.origin.author or 'another client'} {reason}, so"
        f" nothing was rolled back: to override it, choose a revision from `swarmctl stack history"
        f" {stack}`, and run `swarmd rollback --to REVISION {stack}`"
    )
