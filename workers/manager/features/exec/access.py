"""Allow or reject each use of exec and cp, and record it before it starts."""

from typing import Final

from swarmd.api.protos.exec_pb2 import ExecRequest, LastCommand
from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.common.logs import fields, get_logger
from swarmd.errors import NotFoundError, PermissionDeniedError
from swarmd.rpc.node_calls import decode
from swarmd.rules.lifecycle import one_off
from swarmd.rules.runtime import exec_requests
from swarmd.security.identity import Caller
from swarmd.store import ReadTx, Store, WriteTx
from workers.manager.common import cluster_settings
from workers.manager.control.access import audit

log = get_logger(__name__)

_MAX_NAME_LENGTH: Final = 64
_MAX_COMMAND_LENGTH: Final = 1000


def check_enabled(tx: ReadTx) -> None:
    """Raise PermissionDeniedError if exec is disabled in the cluster."""
    if not cluster_settings.read(tx).exec:
        raise PermissionDeniedError(
            "exec and cp are disabled in this cluster: to allow them, run"
            " `swarmctl cluster update --exec enabled`"
        )


async def admit(store: Store, opening: CallFrame.Open, caller: Caller) -> None:
    """Check and record an exec call. It does not start unless the record is stored."""
    request = decode(ExecRequest, opening.request)
    exec_requests.check(request)

    def record(tx: WriteTx) -> LastCommand:
        check_enabled(tx)
        task = tx.tasks.get(request.task_id)
        if task is None or task.node_id != opening.node_id:
            raise NotFoundError("task", request.task_id)
        last = LastCommand(what="exec" if request.command else "copy")
        last.why = _describe(tx, request, caller, is_one_off=one_off.is_one_off(task))
        last.service_id, last.service_name = one_off.service_id(task), task.service_annotations.name
        last.task_id, last.slot, last.node_id = task.id, task.slot, task.node_id
        return audit.write(tx, last)

    last = await store.update(record)
    details = fields(task=last.task_id, kind=last.what, details=last.why)
    log.info("allowed access to a task", extra=details)


def _describe(tx: ReadTx, request: ExecRequest, caller: Caller, *, is_one_off: bool) -> str:
    """Describe the use. The verified caller comes first, so that no other text can hide it."""
    node = tx.nodes.get(caller.node_id)
    host = (node.description.hostname if node is not None else "") or caller.node_id
    text = f"by {caller.user} on {host}" if caller.user else f"by node {host}"
    if request.on_behalf_of:
        text += f" for {request.on_behalf_of[:_MAX_NAME_LENGTH]}"
    if request.user:
        text += f" as {request.user[:_MAX_NAME_LENGTH]}"
    if is_one_off:
        text += " in a one-off task"
    text += f": {exec_requests.describe(request)[:_MAX_COMMAND_LENGTH]}"
    return text
