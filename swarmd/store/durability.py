"""Decide which changes a single manager may accept while it cannot save them.

An unsaved change survives a crash of the manager, but not a reboot. That is acceptable for what the
cluster derives again, and for the commands that an operator needs to end the fault.
"""

from enum import IntEnum
from typing import Any, Final

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.node_loss_pb2 import Lease
from swarmd.api.services import job_iteration
from swarmd.api.task_labels import TaskLabel
from swarmd.store.events import AnyChange, Created, Deleted, Updated
from swarmd.store.tables import KIND_BY_NAME
from swarmd.store.transaction import ReadTx


class Durability(IntEnum):
    OPTIONAL = 0
    """Status and bookkeeping, which never wait for a slow disk."""
    PREFERRED = 1
    """A command that is acknowledged once it is saved, or once the disk has failed."""
    REQUIRED = 2
    """A change that is refused if it cannot be saved."""


_BOOKKEEPING: Final = tuple(
    KIND_BY_NAME[name].message
    for name in (
        *("task", "breaker", "journal", "revision", "stack_history", "backup", "command"),
        *("pause", "alert", "delivery", "success", "pin", "deployment", "record"),
    )
)
_REMOVABLE: Final = (api.Service, api.Network, api.Secret, api.Config)


def durability(change: AnyChange, tx: ReadTx) -> Durability:
    """Classify a change. Anything that is not listed must be saved."""
    obj = change.object
    if isinstance(obj, Deployment) and not isinstance(change, Deleted):
        return Durability.PREFERRED  # Its command may change only tasks, as a replica's stop does.
    if isinstance(obj, _BOOKKEEPING):
        is_awaited = isinstance(obj, api.Task) and _may_start_once(change)
        return Durability.PREFERRED if is_awaited else Durability.OPTIONAL
    if isinstance(obj, Lease):  # A reboot of the manager also ends the tasks on its own node.
        node = tx.nodes.get(obj.node_id)
        is_remote = node is None or node.role != api.NodeRole.MANAGER
        is_granted = isinstance(change, Created)
        return Durability.REQUIRED if is_remote and is_granted else Durability.OPTIONAL
    if isinstance(change, Deleted) and isinstance(obj, _REMOVABLE):
        return Durability.PREFERRED
    if isinstance(change, Updated) and isinstance(obj, api.Service | api.Node | api.Network):
        return _of_update(change.old, obj)
    return Durability.REQUIRED


def _of_update(old: Any, new: Any) -> Durability:
    if isinstance(new, api.Node) and _credentials(old) != _credentials(new):
        return Durability.REQUIRED
    if isinstance(new, api.Network) and networks.has_moved(old, new):
        return Durability.REQUIRED
    if old.spec == new.spec:
        # After a reboot, a due time whose run was not saved would get another one.
        is_due = isinstance(new, api.Service) and job_iteration(old) != job_iteration(new)
        return Durability.REQUIRED if is_due and new.runs.had_schedule else Durability.OPTIONAL
    if isinstance(new, api.Service):
        is_known = _definition(new.spec) in map(_definition, (old.spec, old.previous_spec))
        return Durability.PREFERRED if is_known else Durability.REQUIRED
    return Durability.PREFERRED if isinstance(new, api.Node) else Durability.REQUIRED


def _may_start_once(change: AnyChange) -> bool:
    """Return whether the change lets a task start that no power cut may repeat."""
    task = change.object
    is_released = task.status.state <= api.TaskState.ASSIGNED or (
        isinstance(change, Updated) and change.old.desired_state == api.TaskState.READY
    )
    is_wanted = api.TaskState.READY < task.desired_state < api.TaskState.SHUTDOWN
    return TaskLabel.RUNS_ONCE.is_set(task) and is_released and is_wanted


def _credentials(node: api.Node) -> tuple[object, ...]:
    return node.role, node.spec.desired_role, node.spec.membership, node.certificate


def _definition(spec: api.ServiceSpec) -> tuple[api.TaskSpec, api.EndpointSpec]:
    """Return the parts of a spec that scaling, stopping, starting and restarting leave alone."""
    task = api.TaskSpec()
    task.CopyFrom(spec.task)
    task.force_update = 0
    return task, spec.endpoint
