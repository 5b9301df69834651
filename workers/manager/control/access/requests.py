"""The checks of requests from callers who are not admins. `methods` assigns them to RPCs.

An ID that matches no object passes, and the handler reports it. IDs are random, so no caller can
name an object before it exists.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import MethodDescriptor

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.data_pb2 import DataMove, ReplicaData
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.api.protos.stats_pb2 import StatsRequest
from swarmd.errors import NotFoundError, OutOfSequenceError
from swarmd.rpc import task_stats
from swarmd.rpc.node_calls import decode
from swarmd.rules import grants
from swarmd.rules.lifecycle import switching
from swarmd.rules.networking import domains
from swarmd.rules.releases import payload_versions
from swarmd.rules.runtime import exec_requests, replica_data
from swarmd.store import ReadTx, by
from workers.manager.common.history import service_history, stack_history
from workers.manager.common.placement import data_records
from workers.manager.control.access import operations, replicas, rules, specs, targets
from workers.manager.control.access.permissions import (
    Permissions,
    RefusedError,
    Role,
    check_all,
    check_each,
    stack_of,
)
from workers.manager.control.access.scope import Scope, is_shared

_SPEC_CHECKS: Final[dict[type, Callable[[ReadTx, Permissions, Any, Any], None]]] = {
    api.SecretSpec: specs.check_secret,
    api.ConfigSpec: specs.check_config,
    api.NetworkSpec: specs.check_network,
}
_NO_TASK: Final = "none"  # an empty list would select all tasks


@dataclass(frozen=True, slots=True)
class Request:
    """A request, or the first message of a stream. A check may modify `message`."""

    tx: ReadTx
    permissions: Permissions
    method: MethodDescriptor
    message: Any

    @property
    def action(self) -> str:
        return targets.describe(self.tx, self.method, self.message)

    def require(self, role: Role, stack: str) -> None:
        if not self.permissions.has(role, stack):
            self.permissions.require(role, stack, self.action)

    def require_for_objects(self, role: Role) -> None:
        for obj in targets.find(self.tx, self.message):
            self.require(role, targets.stack(obj))


Check = Callable[[Request], None]


def anywhere(role: Role) -> Check:
    """Require the role in at least one stack."""
    return lambda request: request.permissions.require_anywhere(role, request.action)


def cluster_wide(role: Role) -> Check:
    return lambda request: request.require(role, "")


def in_stack(role: Role) -> Check:
    """Require the role in the stack of each object that the request names."""
    return lambda request: request.require_for_objects(role)


def named_stack(role: Role) -> Check:
    return lambda request: request.require(role, request.message.name)


def hold_admin(request: Request) -> None:
    request.permissions.require(Grant.ADMIN, "", request.message.action)


def write_object(request: Request) -> None:
    """Check the spec of a new or updated service, secret, config or network."""
    spec, current = request.message.spec, next(targets.find(request.tx, request.message), None)
    request.require_for_objects(Grant.DEPLOYER)
    request.permissions.require_anywhere(Grant.DEPLOYER, request.action)
    _check_version(request.message, current)
    if isinstance(spec, api.ServiceSpec):
        check_all(partial(_deploy, request, spec, current), partial(_check_replicas, request, spec))
    else:
        _SPEC_CHECKS[type(spec)](request.tx, request.permissions, spec, current)


def read_payload(request: Request) -> None:
    for payload in targets.find(request.tx, request.message):
        if not is_shared(payload, request.permissions.grants):
            request.require(Grant.VIEWER, targets.stack(payload))


def _check_version(message: Any, current: Any) -> None:
    """Ensure that the write applies to the object that was checked, and not to a later version."""
    field = f"{type(current).__name__.lower()}_version"
    if current and message.HasField(field) and getattr(message, field) != current.meta.version:
        raise OutOfSequenceError


def remove_network(request: Request) -> None:
    for network in targets.find(request.tx, request.message):
        stack = targets.stack(network)  # the cluster's own networks have none
        request.require(Grant.DEPLOYER if stack else Grant.ADMIN, stack)


def update_service(request: Request) -> None:
    message, current = request.message, request.tx.services.get(request.message.service_id)
    if current is None:
        raise NotFoundError("service", message.service_id)
    request.require(Grant.OPERATOR, targets.stack(current))
    _check_version(message, current)
    if message.rollback != api.UpdateServiceRequest.Rollback.PREVIOUS:
        check_all(
            partial(_check_service, request, message.spec, current),
            partial(_check_replicas, request, message.spec),
        )
    elif current.HasField("previous_spec"):
        request.require(Grant.OPERATOR, stack_of(current.previous_spec.annotations))


def _deploy(request: Request, spec: api.ServiceSpec, current: api.Service | None) -> None:
    """Add the defaults of the deployer's grants to a spec, unless the result is refused."""
    held = request.permissions.grants_for(Grant.DEPLOYER, stack_of(spec.annotations))
    completed = grants.with_defaults(spec, current.spec if current else api.ServiceSpec(), held)
    domains.mark(completed)  # the checks must see the port that will be stored
    specs.check_service(request.tx, request.permissions, completed, current)
    spec.CopyFrom(completed)


def _check_replicas(request: Request, spec: api.ServiceSpec) -> None:
    replicas.check(request.tx, request.permissions, [spec])


def _check_service(request: Request, spec: api.ServiceSpec, current: api.Service | None) -> None:
    """Accept a deployer's spec, or an operation on a service that anyone may have deployed."""
    try:
        request.require(Grant.DEPLOYER, stack_of(spec.annotations))
        _deploy(request, spec, current)
    except RefusedError:
        if current is None or not request.permissions.has(Grant.OPERATOR, targets.stack(current)):
            raise
        is_deployer = request.permissions.has(Grant.DEPLOYER, targets.stack(current))
        if (result := operations.match(current.spec, spec, is_redacted=not is_deployer)) is None:
            raise
        spec.CopyFrom(result)


def _check_services(request: Request, removed_ids: Collection[str]) -> None:
    def check(spec: api.ServiceSpec) -> None:
        existing = request.tx.services.find(by.name(spec.annotations.name))
        request.require(Grant.DEPLOYER, stack_of(spec.annotations))
        _check_service(request, spec, next(iter(existing), None))

    changed = request.message.specs
    check_all(
        *(partial(check, spec) for spec in changed),
        partial(replicas.check, request.tx, request.permissions, changed, removed_ids),
    )


def preview(request: Request) -> None:
    request.require_for_objects(Grant.DEPLOYER)
    _check_services(request, set(request.message.removed_service_ids))


def restore_service(request: Request) -> None:
    request.require_for_objects(Grant.OPERATOR)
    message = request.message
    if revision := service_history.find(request.tx, message.service_id, message.number):
        request.require(Grant.OPERATOR, targets.stack(revision))


def start_deployment(request: Request) -> None:
    action, subject = request.message.action, request.message.subject
    if action in (Deployment.ROLLBACK, Deployment.STOP, Deployment.START):
        request.require(Grant.OPERATOR, subject)
    elif action == Deployment.DEPLOY:
        request.require(Grant.DEPLOYER, subject)
        _check_services(request, _pruned_ids(request, subject))
    elif action == Deployment.UPDATE_SECRET:
        _check_rotation(request, request.tx.secrets.find(), by.referenced_secret)
    elif action == Deployment.UPDATE_CONFIG:
        _check_rotation(request, request.tx.configs.find(), by.referenced_config)
    else:
        request.require(Grant.ADMIN, "")


def start_operation(request: Request) -> None:
    message = request.message
    request.require_for_objects(Grant.OPERATOR)
    for stack in message.stacks:
        request.require(Grant.OPERATOR, stack)
    if message.HasField("spec"):
        is_replacement = message.service_ids and message.action != Deployment.SERVICE_CHANGE
        role = Grant.ADMIN if is_replacement else Grant.DEPLOYER
        request.require(role, stack_of(message.spec.annotations))
        request.require_for_objects(role)
        _deploy(request, message.spec, next(targets.find(request.tx, message), None))
        _check_replicas(request, message.spec)
    if message.action != Deployment.STOP:  # a service without replicas may get one
        named = filter(None, map(request.tx.services.get, message.service_ids))
        started = (switching.to_start(item, (), is_awaited=False, is_named=True) for item in named)
        replicas.check(request.tx, request.permissions, list(filter(None, started)))


def start_removal(request: Request) -> None:
    request.require_for_objects(Grant.DEPLOYER)
    for stack in request.message.stacks:
        request.require(Grant.DEPLOYER, stack)


def check_deployment(request: Request) -> None:
    message = request.message
    request.require(Grant.DEPLOYER, message.name)
    check_all(
        *(
            partial(_SPEC_CHECKS[type(spec)], request.tx, request.permissions, spec, None)
            for spec in (*message.networks, *message.secrets, *message.configs)
        ),
        partial(_check_services, request, _pruned_ids(request, message.name)),
    )


def _pruned_ids(request: Request, stack: str) -> set[str]:
    kept = {*request.message.inactive, *(spec.annotations.name for spec in request.message.specs)}
    existing = stack_history.list_services(request.tx, stack) if request.message.prune else []
    return {service.id for service in existing if service.spec.annotations.name not in kept}


def _check_rotation(request: Request, stored: Any, used_by: Callable[[str], Any]) -> None:
    """Allow new data only for services that the caller could deploy, since it can be code."""
    tx, subject = request.tx, request.message.subject
    versions = [item for item in stored if payload_versions.base_name(item) == subject]
    if not versions:  # unlike an ID, a name can be guessed before its object is created
        is_secret = request.message.action == Deployment.UPDATE_SECRET
        raise NotFoundError("secret" if is_secret else "config", subject)
    for version in versions:
        request.require(Grant.DEPLOYER, targets.stack(version))
        _SPEC_CHECKS[type(version.spec)](tx, request.permissions, version.spec, version)
    users = (service for version in versions for service in tx.services.find(used_by(version.id)))
    check_each(users, lambda item: specs.check_service(tx, request.permissions, item.spec, item))
    if request.message.action == Deployment.UPDATE_SECRET:
        specs.check_certificate_users(tx, request.permissions, subject)


def cancel_deployment(request: Request) -> None:
    if (deployment := request.tx.deployments.get(request.message.id)) is None:
        raise NotFoundError("deployment", request.message.id)
    for stack in sorted(targets.deployment_stacks(request.tx, deployment)):
        request.require(Grant.OPERATOR, stack)


def owns_data(request: Request) -> None:
    """Require the deployer role for the stack of a directory that no privileged service has."""
    name = request.message.replica
    stack = data_records.stack_of(request.tx.data.get(name) or ReplicaData(id=name))
    request.require(Grant.DEPLOYER, stack)
    scope = Scope(request.tx, request.permissions, stack, request.action)
    specs.check_data_users(scope, [name.partition(".")[0]])


def move_data(request: Request) -> None:
    """Allow only a rename, to a name that one of the deployer's stacks could use."""
    if request.message.mode != DataMove.RENAME:
        request.require(Grant.ADMIN, "")
    owns_data(request)
    name = replica_data.split(request.message.new_name)[0]
    prefixes = (name[:end] for end, character in enumerate(name) if character == "_")
    stack = max((p for p in prefixes if request.permissions.has(Grant.DEPLOYER, p)), default="")
    request.require(Grant.DEPLOYER, stack)
    scope = Scope(request.tx, request.permissions, stack, request.action)
    scope.require_name("this name", name)
    rules.check_data_owner(scope, name)
    specs.check_data_users(scope, [name])


def subscribe_logs(request: Request) -> None:
    """Check the selector. For removed tasks, `responses` checks each line's service instead."""
    selector = replace(request, message=request.message.selector)
    selector.require_for_objects(Grant.VIEWER)
    if selector.message.node_ids:
        selector.require(Grant.VIEWER, "")


def resolve_artifact(request: Request) -> None:
    request.permissions.require_anywhere(Grant.DEPLOYER, "download an artifact")
    message = request.message
    specs.check_artifact_source(request.tx, request.permissions, message.url, message.secret_id)


def run_one_off(request: Request) -> None:
    for service in targets.find(request.tx, request.message):
        request.require(Grant.DEPLOYER, targets.stack(service))
        specs.check_one_off(request.tx, request.permissions, service)
        replicas.check_one_off(request.tx, request.permissions, service)


def call_node(request: Request) -> None:
    """Check an operation on a node, whose agent trusts the manager."""
    opening = request.message.open
    if opening.operation == exec_requests.OPERATION:
        command = decode(ExecRequest, opening.request)
        task = _get_task(request.tx, command.task_id)
        specs.check_exec(request.tx, request.permissions, task, command)
    elif (signal := targets.signal_request(opening)) is not None:
        for task_id in signal.task_ids:
            stack = targets.stack(_get_task(request.tx, task_id))
            replace(request, message=signal).require(Grant.OPERATOR, stack)
    elif opening.operation == task_stats.OPERATION:
        stats = _limit_stats(request, decode(StatsRequest, opening.request))
        opening.request = stats.SerializeToString()
    else:
        request.require(Grant.ADMIN, "")


def _get_task(tx: ReadTx, task_id: str) -> api.Task:
    """Return a task. A node may still run one that the store has deleted."""
    if (task := tx.tasks.get(task_id)) is None:
        raise NotFoundError("task", task_id)
    return task


def _limit_stats(request: Request, stats: StatsRequest) -> StatsRequest:
    wanted = {*stats.task_ids, *stats.service_ids}
    task_ids = [
        task.id
        for task in request.tx.tasks.find(by.node(request.message.open.node_id))
        if (not wanted or task.id in wanted or task.service_id in wanted)
        and request.permissions.has(Grant.VIEWER, targets.stack(task))
    ]
    return StatsRequest(
        task_ids=task_ids or [_NO_TASK], cpu_window_seconds=stats.cpu_window_seconds
    )
