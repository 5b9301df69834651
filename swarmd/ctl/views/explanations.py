"""Format the manager's responses for `swarmctl explain`."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.enums import enum_name
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeResponse,
    ExplainServiceResponse,
    NodeVerdict,
    Placement,
)
from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.api.protos.stats_pb2 import TaskStats
from swarmd.ctl.output.render import color_state, format_age, format_size
from swarmd.ctl.output.table import Colored
from swarmd.ctl.views import states
from swarmd.rules.display import commits, errors, journal, words
from swarmd.rules.display import runs as display_runs
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.due_times import LATE_SECONDS
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.engines import EngineKind
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.system.processes import oom_kills

_State = api.TaskState
_NANO: Final = 10**9
_SHORT_ID_LENGTH: Final = 12
NodeNames = Mapping[str, str]  # by node ID


def task_details(task: api.Task, name: str, node: str, reason: str, state: str) -> dict[str, Any]:
    """Return the summary of a task, including the reason for its current state."""
    return {
        "Replica": name,
        "ID": task.id,
        "State": color_state(state, format_age(task.status.timestamp)),
        "Desired State": tasks.state_name(task.desired_state),
        "Server": node,
        "Why": reason,
        "Message": task.status.message,
        "Error": errors.describe(task.status.err),
    }


def explain_state(task: api.Task, placement: Placement, service: ServiceState) -> str:
    """Return why the replica is not running normally, if the task is its current one."""
    reason = describe_placement(placement)
    for replica in service.replicas:
        if replica.task_id == task.id:
            parts = (replica.state, reason or replica.reason, replica.release)
            return ": ".join(filter(None, parts))
    return reason


def describe_placement(placement: Placement) -> str:
    if TaskCondition.PINNED.is_text(placement.reason):
        return errors.describe(placement.reason)
    return errors.describe_rejections(placement.reason)


def service_details(
    service: api.Service, explanation: ExplainServiceResponse, state: ServiceState
) -> dict[str, Any]:
    update = service.update_status
    return {
        "Service": service.spec.annotations.name,
        "State": states.describe(state),
        "Release": states.describe_release(state),
        "Commit": commits.describe(state.commit),
        "Restarts": str(state.restarts),
        "ID": service.id,
        "Mode": services.mode(service).replace("_", " "),
        "Tasks": ", ".join(_format_counts(explanation)) or "none",
        "Update": "" if runs.is_scheduled(service) else errors.describe(update.message),
    }


def run_rows(service: api.Service) -> list[tuple[str, ...]]:
    """Return the time, cause, release, attempts, duration and outcome of a job's runs."""
    return [
        (
            words.clock(run.started_at or run.due_at),
            _describe_cause(run),
            str(run.revision or "-"),
            str(run.attempts or "-"),
            display_runs.duration(run) if run.started_at and run.ended_at else "-",
            _describe_outcome(run),
        )
        for run in runs.read(service).entries
    ]


def _describe_cause(run: runs.Run) -> str:
    if run.cause == run.SCHEDULE and run.due_at and run.started_at - run.due_at > LATE_SECONDS:
        return f"schedule ({words.clock(run.due_at)})"
    return run.Cause.Name(run.cause).lower()


def _describe_outcome(run: runs.Run) -> str:
    text = display_runs.outcome(run)
    if run.outcome in runs.NOT_RUN and run.ended_at - run.due_at > LATE_SECONDS:
        text += f" until {words.clock(run.ended_at)}"
    return f"{text}: {errors.describe(run.reason)}" if run.reason else text


def _format_counts(explanation: ExplainServiceResponse) -> Iterable[str]:
    for group in explanation.counts:
        is_active = group.desired_state <= _State.COMPLETE
        label = group.impairment or tasks.state_name(group.state)
        if is_active and group.desired_state != group.state:
            label += f" (desired: {tasks.state_name(group.desired_state)})"
        yield f"{group.count} {label}" if is_active else f"{group.count} {label} (past)"


def node_details(
    node: api.Node, explanation: ExplainNodeResponse, usage: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Return the summary of a node. `usage` covers the whole host, not only its tasks."""
    status = enum_name(api.NodeStatus.State, node.status.state)
    return {
        "Node": node.description.hostname,
        "ID": node.id,
        "State": color_state(status, node.status.message),
        "Availability": enum_name(api.NodeSpec.Availability, node.spec.availability),
        "Problems": node_problems.summaries(node),
        "New Tasks": f"none: {explanation.closed}" if explanation.closed else _acceptance(node),
        "Reserved": {
            "CPU": _format_reservation(
                explanation.nano_cpus, explanation.free_nano_cpus, _format_cpus
            ),
            "Memory": _format_reservation(
                explanation.memory_bytes, explanation.free_memory_bytes, format_size
            ),
        },
        "In Use": usage,
        "Host Ports": list(explanation.host_ports),
    }


def _acceptance(node: api.Node) -> str:
    """Describe which new tasks an available node gets."""
    problems = node_problems.of(node)
    impaired = node_problems.impaired_engines(problems)
    limits = []
    if EngineKind.SUPERVISOR in impaired:
        limits.append("host processes only if no healthy node fits")
    if ProblemKind.CONTAINERS in problems:
        limits.append("no containers")
    elif EngineKind.DOCKER in impaired:
        limits.append("containers only if no healthy node fits")
    return "; ".join(limits) or "accepted"


def step_errors(subjects: Iterable[api.Task]) -> list[str]:
    """Return the distinct errors of the tasks that a node is still trying to start or stop."""
    names: dict[str, list[str]] = {}
    for task in subjects:
        if task.status.err and _State.ASSIGNED <= task.status.state <= _State.RUNNING:
            names.setdefault(errors.describe(task.status.err), []).append(tasks.name(task))
    return sorted(
        f"{min(group)}{f' and {len(group) - 1} more' if group[1:] else ''}: {error}"
        for error, group in names.items()
    )


def oom_lines(subjects: Iterable[api.Task], usage: Mapping[str, TaskStats]) -> list[str]:
    """Describe the running tasks that have lost a process to the OOM killer."""
    return sorted(
        f"{tasks.name(task)}: {oom_kills.describe(usage[task.id].oom_kills)}"
        for task in subjects
        if task.id in usage and usage[task.id].oom_kills
    )


def problem_lines(nodes: Iterable[api.Node], subjects: Sequence[api.Task]) -> list[str]:
    """Return the problems of the nodes that have one of the tasks or publish its ports."""
    node_ids = {task.node_id for task in subjects}
    is_published = any(task.endpoint.ports for task in subjects)
    return sorted(
        f"{node.description.hostname or node.id}: {kind}: {message}"
        for node in nodes
        for kind, message in node_problems.of(node).items()
        if node.id in node_ids or (is_published and kind is ProblemKind.NETWORK)
    )


def _format_reservation(total: int, free: int, format_amount: Any) -> str:
    full = ", full" if free <= 0 < total else ""
    return f"{format_amount(total - free)} of {format_amount(total)}{full}"


def _format_cpus(nano: int) -> str:
    return f"{nano / _NANO:g}"


def reservation_rows(explanation: ExplainNodeResponse) -> list[tuple[Any, ...]]:
    """Return a row for each service, with its task count and reserved CPU and memory."""
    return [
        (
            share.service_name,
            share.tasks,
            _format_cpus(share.nano_cpus),
            format_size(share.memory_bytes),
        )
        for share in explanation.shares
    ]


def verdict_table(placement: Placement) -> tuple[list[str], list[list[Any]]]:
    """Return the titles and rows of a table with each filter's result for each node."""
    filters = placement.nodes[0].filters if placement.nodes else ()
    names = [result.filter for result in filters]
    rows = [
        [
            node.hostname,
            *(_format_verdict(result.passes) for result in node.filters),
            rejection_reason(node),
        ]
        for node in placement.nodes
    ]
    return ["node", *names, "reason"], rows


def _format_verdict(passes: bool) -> Colored:
    return Colored("ok", "green") if passes else Colored("no", "red")


def rejection_reason(node: NodeVerdict) -> str:
    """Join the details of all filters that rejected the node."""
    return "; ".join(result.detail or result.filter for result in node.filters if not result.passes)


def describe_omitted_nodes(placement: Placement) -> str:
    """Return a line that counts the nodes omitted from the table, if there are any."""
    omitted = placement.node_count - len(placement.nodes)
    return f"… and {omitted} more nodes" if omitted > 0 else ""


def rejected_task_rows(explanation: ExplainNodeResponse) -> list[tuple[Any, ...]]:
    """Return the size, an example task and the reason for each group that the node rejects."""
    return [
        (
            placement.alike,
            placement.task_id[:_SHORT_ID_LENGTH],
            rejection_reason(placement.nodes[0]) if placement.nodes else placement.reason,
        )
        for placement in explanation.waiting
    ]


def journal_rows(entries: Sequence[JournalEntry], nodes: NodeNames) -> list[tuple[Any, ...]]:
    """Return the time, event, object and reason of each entry, oldest first."""
    return [
        (
            words.clock(times.seconds(entry.at)),
            journal.display_event(entry),
            _format_subject(entry, nodes),
            entry.why,
        )
        for entry in entries
    ]


def _format_subject(entry: JournalEntry, nodes: NodeNames) -> str:
    if not entry.task_count:
        return entry.service_name or nodes.get(entry.node_id, entry.node_id)
    if entry.task_count > 1:
        return f"{entry.task_count} tasks of {entry.service_name or 'no service'}"
    (task,) = entry.tasks
    name = f"{entry.service_name}.{task.slot}" if task.slot else entry.service_name
    location = f" on {nodes.get(task.node_id, task.node_id)}" if task.node_id else ""
    successor = f", replaced by {task.successor_id[:_SHORT_ID_LENGTH]}" if task.successor_id else ""
    return f"{name} {task.id[:_SHORT_ID_LENGTH]}{location}{successor}"
