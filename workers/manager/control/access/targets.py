"""Find the objects that a request names, and describe the request for a refusal or the journal."""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import MethodDescriptor

from swarmd import api
from swarmd.api.protos.data_pb2 import MoveDataRequest, RemoveDataRequest
from swarmd.api.protos.deployments_pb2 import (
    AwaitChangesRequest,
    Deployment,
    StartDeploymentRequest,
    StartDeploymentResponse,
    StartOperationRequest,
    StartRemovalRequest,
)
from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.api.protos.proxy_pb2 import RenewDomainRequest
from swarmd.api.protos.signals_pb2 import SignalRequest
from swarmd.rpc.node_calls import decode
from swarmd.rules.lifecycle import one_off, reloads
from swarmd.rules.releases import deployments
from swarmd.store import ReadTx
from workers.manager.control.access.permissions import stack_of

_KINDS: Final = ("service", "task", "secret", "config", "network", "volume")
_TABLE_BY_FIELD: Final = {
    **{f"{kind}_id": f"{kind}s" for kind in _KINDS},
    **dict.fromkeys(
        (
            "service_ids",
            "all_service_ids",
            "removed_service_ids",
            "omitted_service_ids",
            "services",
        ),
        "services",
    ),
    "task_ids": "tasks",
}
_VERBS: Final = {
    "GetDeploymentCheck": "deploy stack",
    "GetSecretMatch": "compare secret",
    "GetStartedProgram": "start a command as",
    "GetPreview": "preview a deployment",
    "GetRollbackPreview": "preview a rollback",
    "Take": "take a backup",
    "Upload": "upload an artifact",
    "FindUpload": "upload an artifact",
    "SubscribeLogs": "read logs",
}
_MAX_NAMES: Final = 3
_MAX_NAME_LENGTH: Final = 64


class Change(NamedTuple):
    """A request to record, with the names of the services that it concerns, by ID."""

    action: str
    services: dict[str, str]


def find(tx: ReadTx, request: Any) -> Iterator[Any]:
    """Yield the existing objects that can belong to a stack and that the request names by ID."""
    if isinstance(request, RenewDomainRequest) and (domain := tx.domains.get(request.name)):
        yield from filter(None, [tx.services.get(domain.service_id)])
    if isinstance(request, AwaitChangesRequest):
        yield from filter(None, (tx.services.get(item.service.id) for item in request.changes))
    for field, value in request.ListFields():
        if table := _TABLE_BY_FIELD.get(field.name):
            object_ids = [value] if isinstance(value, str) else dict.fromkeys(value)
            yield from filter(None, map(getattr(tx, table).get, object_ids))


def annotations(obj: Any) -> api.Annotations:
    """Return the name and labels of an object. For a task, return those of its service."""
    found: api.Annotations = (
        obj.service_annotations if isinstance(obj, api.Task) else obj.spec.annotations
    )
    return found


def stack(obj: Any) -> str:
    return stack_of(annotations(obj))


def deployment_stacks(tx: ReadTx, deployment: Deployment) -> set[str]:
    """Return the stacks that a deployment changes, with "" for objects outside any stack."""
    stacks = {*deployments.stacks(deployment), *deployment.scope}
    if any(lock.startswith("service ") for lock in deployment.locks):
        stacks.add("")
    if created := tx.secrets.get(deployment.created_id) or tx.configs.get(deployment.created_id):
        stacks.add(stack(created))
    return stacks or {""}


def describe(tx: ReadTx, method: MethodDescriptor, request: Any) -> str:
    """Return a phrase such as "remove service web"."""
    if isinstance(request, StartDeploymentRequest):
        command = deployments.command(Deployment(action=request.action))
        return f"run `{command} {request.subject[:_MAX_NAME_LENGTH]}`"
    verb = _VERBS.get(method.name) or re.sub(r"(?<=[a-z])(?=[A-Z])", " ", method.name).lower()
    if isinstance(request, SignalRequest):
        verb = f"send signal {request.signal} to" if request.signal else "reload"
    elif isinstance(request, api.UpdateServiceRequest) and request.rollback:
        verb = "roll back service"
    objects = () if isinstance(request, RenewDomainRequest) else find(tx, request)
    names = list(dict.fromkeys(annotations(obj).name for obj in objects))
    if isinstance(request, StartOperationRequest | StartRemovalRequest):
        verb, names = _operation_verb(request), [*names, *request.stacks]
    elif isinstance(request, MoveDataRequest):
        verb = f"move the data of {request.replica[:_MAX_NAME_LENGTH]} to"
        names = [request.new_name] if request.new_name else []
    elif isinstance(request, RemoveDataRequest):
        verb, names = f"delete the data of {request.replica[:_MAX_NAME_LENGTH]} on", [request.node]
    if node := tx.nodes.get(getattr(request, "node_id", "")):
        names.append(node.description.hostname or node.id)
    if not names and hasattr(request, "spec"):
        names.append(request.spec.annotations.name)
    names = [name[:_MAX_NAME_LENGTH] for name in names or [getattr(request, "name", "")]]
    if len(names) > _MAX_NAMES:
        names[_MAX_NAMES:] = ["…"]
    return f"{verb} {', '.join(names)}".rstrip()


def _operation_verb(request: StartOperationRequest | StartRemovalRequest) -> str:
    if isinstance(request, StartRemovalRequest):
        return "remove stack" if request.stacks else "remove service"
    return deployments.command(Deployment(action=request.action)).removeprefix("stack ")


def signal_request(opening: CallFrame.Open) -> SignalRequest | None:
    """Return the request of a call that signals or reloads tasks. A reload has no signal."""
    if opening.operation == reloads.OPERATION:
        return SignalRequest(task_ids=decode(SignalRequest, opening.request).task_ids)
    return decode(SignalRequest, opening.request) if opening.operation == "signal" else None


def describe_change(tx: ReadTx, method: MethodDescriptor, request: Any) -> Change | None:
    """Describe a request before it is served. Return None if it needs no entry of this kind."""
    if isinstance(request, CallFrame):
        request = signal_request(request.open)
        if request is None:
            return None  # exec has its own entry
    if getattr(request, "dry_run", False) or getattr(request, "only_if_blocked", False):
        return None
    services = {
        one_off.service_id(obj) if isinstance(obj, api.Task) else obj.id: annotations(obj).name
        for obj in find(tx, request)
        if isinstance(obj, api.Service | api.Task)
    }
    return Change(describe(tx, method, request), services)


def changed_services(change: Change, response: Any) -> dict[str, str] | None:
    """Add the services in a response. Return None if the response shows that nothing happened."""
    if isinstance(response, StartDeploymentResponse) and not response.HasField("deployment"):
        return None
    if isinstance(response, api.RemoveServiceResponse) or (
        isinstance(response, StartDeploymentResponse)
        and response.deployment.action == Deployment.REMOVAL
    ):
        return {}  # no command shows the entries of a removed service
    if isinstance(response, api.CreateServiceResponse):
        return {response.service.id: response.service.spec.annotations.name}
    members = response.deployment.members if hasattr(response, "deployment") else ()
    return change.services | {
        member.service_id: member.name.partition(".")[0]
        for member in members
        if member.service_id and member.change not in (Deployment.NONE, Deployment.REMOVE)
    }
