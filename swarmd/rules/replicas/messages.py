"""Convert summaries to the messages that managers and agents send to their readers."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from swarmd.api import tasks, times
from swarmd.api.protos.programs_pb2 import Program
from swarmd.api.protos.states_pb2 import ListStatesRequest, ReplicaState, ServiceState
from swarmd.rules import labels
from swarmd.rules.display import errors
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.replicas import failures
from swarmd.rules.replicas.state import SEVERITY, WORKING, Replica, State
from swarmd.rules.replicas.summary import Summary
from swarmd.system.service_managers import endpoint_variables

_AFTER_CRASH: Final = (State.FAILING, State.FAILED, State.BACKOFF, State.STARTING, State.PAUSED)


def select(summaries: Iterable[Summary], request: ListStatesRequest) -> Iterator[ServiceState]:
    """Yield the states, limited to the request's node if it has one."""
    node_id = request.node_id
    for summary in summaries:
        if not node_id or is_tied(summary, node_id):
            yield _convert(summary, summary.replicas, summary.known_failures, request.max_replicas)
            continue
        replicas = [item for item in summary.replicas if item.slot.node_id == node_id]
        if replicas or any(task.node_id == node_id for task in summary.facts.tasks):
            known = (item for item in summary.known_failures if item.node_id == node_id)
            yield _convert(summary, replicas, known, request.max_replicas)


def program(summary: Summary, replica: Replica | None = None, limit: int = 0) -> Program:
    """Return the row of `swarmd status` for a service, or for one of its replicas."""
    service, replicas = summary.service, [replica] if replica else summary.replicas
    known = map(failures.last, replica.slot.history) if replica else summary.known_failures
    state = _convert(summary, replicas, filter(None, known), limit)
    if state.last_failure.err:
        state.last_failure.err = errors.describe(state.last_failure.err)
    if replica:
        state.name, state.state, state.reason = replica.name, replica.state, replica.reason
        state.running, state.desired = int(replica.is_serving), 1
        state.has_problem = replica.has_problem
    worst = replica or summary.worst
    run = runs.last(service) if runs.is_scheduled(service) else None
    started_at = run.started_at if run else 0.0
    is_paused = state.state == State.PAUSED
    attempted_at = times.seconds(service.update_status.started_at) if is_paused else started_at
    is_recovering = runs.follows_failure(service) and state.state == State.FAILED
    return Program(
        state=state,
        stack=service.spec.annotations.labels.get(labels.STACK, ""),
        up_since=max(
            (times.seconds(item.status.timestamp) for item in replicas if item.is_serving),
            default=0,
        ),
        last_run_at=started_at,
        is_endpoint=endpoint_variables.is_endpoint(service.spec.task.container.env),
        recovering_task_ids=[item.task.id for item in replicas if is_recovering],
        has_crashed=state.last_failure.at > attempted_at
        and state.state in _AFTER_CRASH
        and (worst is None or is_paused or _last_exit_failed(worst)),
    )


def _last_exit_failed(replica: Replica) -> bool:
    ended = list(filter(tasks.is_terminal, replica.slot.history))
    return bool(ended) and failures.has_failed(ended[-1])


def is_tied(summary: Summary, node_id: str) -> bool:
    """Return whether the service can run on no other node."""
    if (node := summary.facts.nodes.get(node_id)) is None:
        return False
    constraint = tasks.node_constraint(stopping.started(summary.service.spec).task)
    value = constraint.partition("==")[2].strip().lower()
    is_named = bool(value) and value in (node.id, node.description.hostname.lower())
    return is_named or len(summary.facts.nodes) == 1


def _convert(
    summary: Summary, replicas: list[Replica], known: Iterable[failures.Failure], limit: int
) -> ServiceState:
    facts, releases, last = summary.facts, summary.other_releases, failures.newest(known)
    notable = [
        item
        for item in (replicas if limit else ())
        if item.state not in (State.RUNNING, State.COMPLETE) or item.task.id in releases
    ]
    notable.sort(key=lambda item: SEVERITY[item.state])
    failed = (task for task in facts.tasks if task.id == last.task_id) if last else ()
    is_waiting = any(item.state is State.WAITING for item in summary.not_working)
    return ServiceState(
        service_id=summary.service.id,
        name=summary.name,
        state=summary.state,
        reason=summary.reason,
        has_problem=summary.has_problem,
        has_schedule=summary.has_schedule,
        running=summary.running,
        desired=summary.desired,
        updated=summary.updated,
        restarts=summary.restarts
        if replicas is summary.replicas
        else sum(item.restarts for item in replicas),
        last_failure=last,
        first_failure=next(map(failures.first, failed), None),
        next_start_at=summary.next_start_at,
        dependency_wait=facts.wait if is_waiting or releases else "",
        revision=facts.history[-1].number if facts.history else 0,
        commit=facts.commit,
        other_releases=Counter(releases.values()),
        replicas=[
            ReplicaState(
                slot=item.task.slot,
                task_id=item.task.id,
                state=item.state,
                reason=item.reason,
                is_working=item.state in WORKING,
                has_problem=item.has_problem,
                is_serving=item.is_serving,
                release=releases.get(item.task.id, ""),
            )
            for item in notable[:limit]
        ],
    )
