"""Decide whether a real cluster has finished reacting to earlier changes."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.rules.lifecycle import moves
from workers.manager.common.placement.dirty import is_dirty

_Update: Final = api.UpdateStatus.UpdateState
_ACTIVE: Final = {_Update.UPDATING, _Update.ROLLBACK_STARTED}
_PAUSED: Final = {_Update.PAUSED, _Update.ROLLBACK_PAUSED}


def find_unsettled(
    all_services: Sequence[api.Service],
    all_tasks: Sequence[api.Task],
    all_nodes: Sequence[api.Node],
) -> Iterator[str]:
    """Describe each change that a manager or an agent has yet to make.

    Tasks that no node can run, and tasks on nodes that are down, wait indefinitely and are ignored.
    """
    by_id = {node.id: node for node in all_nodes}
    service_ids = {service.id for service in all_services}
    for service in all_services:
        own = [task for task in all_tasks if task.service_id == service.id]
        if reason := _check_service(
            service, [task for task in own if tasks.is_wanted(task)], by_id
        ):
            yield f"service {service.spec.annotations.name} {reason}"
    for task in all_tasks:
        node = by_id.get(task.node_id)
        if task.node_id and (node is None or nodes.is_down(node)):
            continue
        if task.service_id and task.service_id not in service_ids:
            yield f"task {task.id} belongs to a removed service"
        elif reason := _check_task(task, node):
            yield f"task {task.id} of {task.service_annotations.name} {reason}"


def _check_service(
    service: api.Service, wanted: Sequence[api.Task], by_id: Mapping[str, api.Node]
) -> str:
    state, replicas = service.update_status.state, service.spec.replicated.replicas
    if state in _ACTIVE:
        return "is being updated"
    if state in _PAUSED or services.is_job(service):
        return ""
    if services.is_replicated(service) and len(wanted) != replicas:
        return f"has {len(wanted)} of {replicas} tasks"
    is_outdated = any(is_dirty(service, task, by_id.get(task.node_id)) for task in wanted)
    return "has outdated tasks" if is_outdated else ""


def _check_task(task: api.Task, node: api.Node | None) -> str:
    state, desired = task.status.state, task.desired_state
    if desired == api.TaskState.REMOVE:
        return "is being removed"
    if not tasks.is_wanted_job(task):
        has_stopped = tasks.is_terminal(task) or state < api.TaskState.ASSIGNED
        return "" if has_stopped else "is stopping"
    if moves.is_unschedulable(task) or tasks.has_completed(task):
        return ""
    if not tasks.is_running(task) or desired != api.TaskState.RUNNING:
        return f"is {api.TaskState.Name(state)}"
    return "is moving" if moves.reason(task, node) else ""
