"""Describe what a rollback would change, by making it in a transaction that is discarded."""

from collections.abc import Callable, Iterator, Mapping

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentResponse
from swarmd.rules.releases import rollbacks, spec_diff
from swarmd.store import WriteTx
from workers.manager.deployments import changes


def preview(
    stack: str, begin: Callable[[WriteTx], Deployment], tx: WriteTx
) -> StartDeploymentResponse:
    """Return the target and warnings of the rollback that `begin` starts, and its changes."""
    before = changes.by_name(tx, stack)
    with tx.trial():
        deployment = begin(tx)
        lines = list(_describe(deployment, before, changes.by_name(tx, stack)))
    summary = Deployment(
        action=deployment.action,
        subject=stack,
        locks=deployment.locks,
        restored=deployment.restored,
        warnings=deployment.warnings,
    )
    return StartDeploymentResponse(deployment=summary, differences=lines)


def _describe(
    deployment: Deployment, before: Mapping[str, api.Service], after: Mapping[str, api.Service]
) -> Iterator[str]:
    for member in (item for item in deployment.members if item.change):
        name = member.name
        if member.change == Deployment.REMOVE:
            yield f"{name}: removed"
        elif member.change == Deployment.CREATE:
            yield f"{name}: added"
        elif member.change != Deployment.RETRY and (
            differences := rollbacks.Target(after[name].spec).changes(before[name])
        ):
            yield f"{name}:"
            for item in differences:  # A role may hide the values.
                yield f"  {item.name if deployment.origin.limited else spec_diff.describe(item)}"
        else:
            yield f"{name}: started again"
