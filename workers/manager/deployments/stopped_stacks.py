"""Operations on a supervisord.conf stack that its unit or `supervisorctl shutdown` has stopped.

That stop is not stored. The node holds the stack's tasks, and only the node can release them.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.history import stack_history
from workers.manager.relays.node_calls.server import NodeCallRelay

_HOLDS: Final = (
    TaskCondition.STACK_STOPPED,
    TaskCondition.AWAITS_UNIT,
    TaskCondition.STACK_REFUSED,
)


def describe_hold(tx: ReadTx, service: api.Service) -> str:
    """Return why the node holds the service's tasks, or ""."""
    own = tx.tasks.find(by.service(service.id)) if supervisor_programs.rank_of(service) else ()
    statuses = (task.status for task in own if tasks.is_wanted(task))
    return next((item.err for item in statuses if any(hold.holds(item) for hold in _HOLDS)), "")


def find_refusal(tx: ReadTx, service: api.Service, since: float) -> str:
    """Return why the node has refused to start the service's stack since a time, or ""."""
    if (rank := supervisor_programs.rank_of(service)) is None:
        return ""
    # A start does not change the waiting task of an endpoint, so only its node can have.
    statuses = (
        task.status
        for task in filter(tasks.is_wanted, tx.tasks.find(by.service(service.id)))
        if times.seconds(task.meta.created_at if rank.is_program else task.meta.updated_at) > since
    )
    return next(filter(None, map(TaskCondition.STACK_REFUSED.detail, statuses)), "")


def follows_files(tx: ReadTx, deployment: Deployment, member: Deployment.Member) -> bool:
    """Return whether this operation can make an endpoint change or remove the program.

    The start of a stopped stack applies its files.
    """
    if deployment.action not in (Deployment.START, Deployment.RESTART):
        return False
    service = tx.services.get(member.service_id)
    if service and stopping.is_off(service.spec) and options.of_service(service.spec).run_at_boot:
        return False  # a file can stop only a program without `autostart`
    stacks = (stack for stack in deployment.scope if member.name.startswith(f"{stack}_"))
    names = {*map(supervisor_programs.endpoint_name, stacks)} - {member.name}
    endpoints = (service for name in names for service in tx.services.find(by.name(name)))
    return any(map(supervisor_programs.rank_of, endpoints))


async def prepare(tx: ReadTx, request: StartOperationRequest, relay: NodeCallRelay | None) -> None:
    """Start the stacks that a start or restart needs. Refuse what the node could not do."""
    if request.action == Deployment.STOP:
        _check_stop(tx, request)
    is_start = request.action in (Deployment.START, Deployment.RESTART)
    if relay is None or not is_start or request.HasField("spec"):
        return
    for node_id, stack in _find_closed(tx, request):
        async with relay.open(node_id, supervisor_programs.START_OPERATION, stack.encode()) as call:
            await call.response()


def _check_stop(tx: ReadTx, request: StartOperationRequest) -> None:
    """Refuse to stop programs that supervisord may be running. The move back names the endpoint."""
    for _, endpoint in _find_endpoints(tx, request):
        hold = describe_hold(tx, endpoint)
        if TaskCondition.UNIT_LOST.is_text(hold) and endpoint.id not in request.service_ids:
            cause = hold.removeprefix(TaskCondition.STACK_REFUSED.prefix)
            raise FailedPreconditionError(f"nothing was stopped: {cause}")


def _find_closed(tx: ReadTx, request: StartOperationRequest) -> list[tuple[str, str]]:
    """Return the node and name of each affected stack whose endpoint does not run."""
    whole = {*request.stacks, *_stacks(tx, request.all_service_ids)}
    closed = []
    for stack, endpoint in _find_endpoints(tx, request):
        hold = describe_hold(tx, endpoint)
        if hold and not (stack in whole or endpoint.id in request.service_ids):
            raise FailedPreconditionError(f"a program cannot start alone, because {hold}")
        if supervisor_programs.rank_of(endpoint) and (hold or stopping.is_stopped(endpoint.spec)):
            node_id = tasks.node_constraint(endpoint.spec.task).partition("==")[2].strip()
            closed.append((node_id, stack))
    return closed


def _find_endpoints(
    tx: ReadTx, request: StartOperationRequest
) -> Iterator[tuple[str, api.Service]]:
    """Yield the name and the endpoint of each stack that the request affects."""
    of_replicas = (task.service_id for task in filter(None, map(tx.tasks.get, request.task_ids)))
    service_ids = [*request.all_service_ids, *request.service_ids, *of_replicas]
    for stack in sorted({*request.stacks, *_stacks(tx, service_ids)}):
        for endpoint in tx.services.find(by.name(supervisor_programs.endpoint_name(stack))):
            yield stack, endpoint


def _stacks(tx: ReadTx, service_ids: Iterable[str]) -> set[str]:
    members = filter(None, map(tx.services.get, service_ids))
    return {stack_history.stack_of(service.spec) for service in members}
