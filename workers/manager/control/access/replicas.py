"""The cap on the number of tasks in all stacks of a grant.

`Gate` serves one such change at a time, so that simultaneous requests cannot exceed it together.
"""

from collections.abc import Collection, Sequence

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.rules import grants
from swarmd.rules.lifecycle import one_off, stopping
from swarmd.store import ReadTx
from workers.manager.common.placement.unfinished_updates import has_same_tasks
from workers.manager.control.access import specs
from workers.manager.control.access.permissions import Permissions, describe_scope, stack_of


def check(
    tx: ReadTx,
    permissions: Permissions,
    changed: Sequence[api.ServiceSpec],
    removed_ids: Collection[str] = (),
) -> None:
    """Refuse specs that raise the total above the cap. A total above it may stay or shrink."""
    for stack in sorted({stack_of(spec.annotations) for spec in changed}):
        excesses = [
            (grant, _find_excess(tx, grant, changed, removed_ids))
            for grant in _capped_grants(permissions, stack)
        ]
        if excesses and all(total for _, total in excesses):
            grant, total = excesses[0]
            raise permissions.refuse(
                f"have {total} replicas in {describe_scope(grant.stack)}", _describe_cap(grant)
            )


def check_one_off(tx: ReadTx, permissions: Permissions, service: api.Service) -> None:
    """Apply the cap to one-off tasks separately, so that a full stack can still run one."""
    if not (capped := _capped_grants(permissions, stack_of(service.spec.annotations))):
        return
    stacks = [stack_of(task.service_annotations) for task in tx.tasks.find() if _is_one_off(task)]
    counts = [sum(grants.covers(grant.stack, stack) for stack in stacks) for grant in capped]
    if all(count >= grant.limits.max_replicas for grant, count in zip(capped, counts, strict=True)):
        action = f"run {counts[0] + 1} one-off commands at once"
        raise permissions.refuse(action, _describe_cap(capped[0]))


def _is_one_off(task: api.Task) -> bool:
    return one_off.is_one_off(task) and task.status.state <= api.TaskState.RUNNING


def _capped_grants(permissions: Permissions, stack: str) -> list[Grant]:
    """Return the user's deployer grants for the stack, unless one of them has no cap."""
    held = permissions.grants_for(Grant.DEPLOYER, stack)
    return held if all(grant.limits.max_replicas for grant in held) else []


def _describe_cap(grant: Grant) -> str:
    return f"at most {grant.limits.max_replicas}, or a grant with a higher --max-replicas"


def _find_excess(
    tx: ReadTx, grant: Grant, changed: Sequence[api.ServiceSpec], removed_ids: Collection[str]
) -> int:
    """Return the new total of the grant's stacks if it is refused, or else 0."""

    def is_covered(spec: api.ServiceSpec) -> bool:
        return grants.covers(grant.stack, stack_of(spec.annotations))

    nodes = len(tx.nodes.find())
    stored = {
        item.spec.annotations.name: item for item in tx.services.find() if is_covered(item.spec)
    }
    before = {name: _peak(item.spec, item, nodes) for name, item in stored.items()}
    after = {name: count for name, count in before.items() if stored[name].id not in removed_ids}
    for spec in filter(is_covered, changed):
        after[spec.annotations.name] = _peak(spec, stored.get(spec.annotations.name), nodes)
    total = sum(after.values())
    return total if total > max(grant.limits.max_replicas, sum(before.values())) else 0


def _peak(spec: api.ServiceSpec, current: api.Service | None, nodes: int) -> int:
    """Return the most tasks, including the specs that an automatic rollback can restore."""
    possible = [spec]
    if current is not None and spec.update.failure_action == api.UpdateConfig.ROLLBACK:
        latest, *earlier = specs.running_specs(current)
        possible += earlier if has_same_tasks(latest, spec) else [latest, *earlier]
    return max(_count(item, nodes) for item in possible)


def _count(spec: api.ServiceSpec, nodes: int) -> int:
    """Return how many tasks run at once. A stopped service keeps its share, so it can start."""
    spec = stopping.started(spec)
    if spec.HasField("replicated"):
        return spec.replicated.replicas
    if spec.HasField("replicated_job"):
        return min(spec.replicated_job.max_concurrent, spec.replicated_job.total_completions)
    return nodes
