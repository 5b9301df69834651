"""Build the JSON views of nodes, services and cluster problems that the dashboard renders."""

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.enums import enum_name
from swarmd.api.protos.condition_pb2 import GetConditionResponse, NodeCondition
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.features.docker_json.enums import AVAILABILITIES, NODE_STATES
from swarmd.rules import labels
from swarmd.rules.display import commits, words
from swarmd.rules.display.next_run import find_next_run
from swarmd.rules.display.runs import describe_last
from swarmd.rules.jobs import runs
from swarmd.rules.networking import listening
from swarmd.rules.replicas.state import SEVERITY, State
from swarmd.rules.scheduling import node_problems

View = dict[str, Any]
_MAX_PROBLEMS: Final = 20
_MAX_COMMAND_CHARS: Final = 2000
_MAX_PORTS: Final = 20
_SEVERITY: Final = {str(state): rank for state, rank in SEVERITY.items()}


def node_view(node: api.Node, all_tasks: Iterable[api.Task]) -> View:
    """Return the view of a node. `all_tasks` includes its finished tasks."""
    active = [task for task in all_tasks if tasks.is_assigned(task)]
    reserved = [task.spec.resources.reservations for task in active]
    total = node.description.resources
    is_active = node.spec.availability == api.NodeSpec.Availability.ACTIVE
    return {
        "id": node.id,
        "name": node.description.hostname or node.id,
        "rack": node.spec.annotations.labels.get("rack", ""),
        "manager": nodes.is_manager(node),
        "leader": node.manager_status.leader,
        "state": NODE_STATES.name(node.status.state),
        "degraded": node_problems.is_degraded(node),
        "problems": node_problems.summaries(node),
        "actions": ["drain" if is_active else "activate"],
        "availability": AVAILABILITIES.name(node.spec.availability),
        "cpus": [sum(resources.nano_cpus for resources in reserved) / 1e9, total.nano_cpus / 1e9],
        "memory": [sum(resources.memory_bytes for resources in reserved), total.memory_bytes],
        "tasks": sorted(Counter(task.service_id for task in active).items()),
    }


def service_view(
    service: api.Service, state: ServiceState, all_tasks: Sequence[api.Task], now: float
) -> View:
    container, next_run = service.spec.task.container, find_next_run(service, now)
    last = state.last_failure
    return {
        "id": service.id,
        "name": service.spec.annotations.name,
        "stack": service.spec.annotations.labels.get(labels.STACK, ""),
        "image": container.image,
        "command": shlex.join([*container.command, *container.args])[:_MAX_COMMAND_CHARS],
        "ports": _describe_ports(service),
        "mode": (service.spec.WhichOneof("mode") or "replicated").replace("_", " "),
        "actions": _list_actions(service, state),
        "replicas": service.spec.replicated.replicas,
        "running": state.running,
        "wanted": state.desired,
        "state": state.state,
        "why": state.reason,
        "problem": state.has_problem,
        "severity": _SEVERITY.get(state.state, 0) if state.has_problem else len(_SEVERITY),
        "new": state.updated,
        "version": service.spec_version.index,
        "revision": state.revision,
        "commit": commits.describe(state.commit),
        "releases": sorted(state.other_releases.items()),
        "restarts": state.restarts if state.desired else None,
        "failure": {"at": last.at, "error": words.brief_error(last.err), "task": last.task_id}
        if last.task_id
        else None,
        "schedule": {"last": _last_run(service, all_tasks), "next": next_run} if next_run else None,
    }


def _list_actions(service: api.Service, state: ServiceState) -> list[str]:
    if state.state == State.STOPPED:
        return ["start"]
    is_job = services.is_job(service) or runs.has_schedule(service)
    actions = ["run now" if is_job else "restart", "roll back"]
    if services.is_replicated(service) and not is_job:
        actions.insert(0, "scale")
    # Starting a finished job again would run it again.
    if state.desired or runs.has_schedule(service) or not is_job:
        actions.append("stop")
    return actions


def _last_run(service: api.Service, all_tasks: Sequence[api.Task]) -> dict[str, Any] | None:
    if runs.is_scheduled(service):
        run = runs.last(service)
        return {"at": run.started_at, "outcome": describe_last(service)} if run else None
    # A service with the labels of swarm-cronjob stores no run state.
    if (task := max(all_tasks, key=tasks.created, default=None)) is None:
        return None
    outcome = ": ".join(filter(None, [tasks.display_state(task).lower(), task.status.err]))
    return {"at": tasks.created(task), "outcome": outcome}


def _describe_ports(service: api.Service) -> str:
    ports = service.endpoint.ports or service.spec.endpoint.ports
    addresses = service.spec.annotations.labels.get(labels.LISTEN, "")
    descriptions = [
        f"{listening.bind_address(addresses, port) or '*'}:{port.published_port or 'auto'}"
        f"->{port.target_port}/{enum_name(api.PortConfig.Protocol, port.protocol).lower()}"
        + (" (host)" if port.publish_mode == api.PortConfig.PublishMode.HOST else "")
        for port in ports[:_MAX_PORTS]
    ]
    more = len(ports) - _MAX_PORTS
    return ", ".join(descriptions) + (f" and {more} more" if more > 0 else "")


def vitals_view(condition: NodeCondition, memory: int) -> View:
    """Return a node's resource usage, rounded so that tiny changes do not cause a redraw."""
    has_usage = condition.HasField("use")
    return {
        "cpu": 5 * round(condition.use.cpu_percent / 5) if has_usage else None,
        "memory": round(100 * condition.use.memory_bytes / memory)
        if has_usage and memory
        else None,
        "lag": round(condition.lag_seconds) if condition.HasField("lag_seconds") else None,
        "ends": times.seconds(condition.certificate_ends_at),
    }


def cluster_view(
    condition: GetConditionResponse,
    node_views: Mapping[str, View],
    service_views: Mapping[str, View],
    domain_views: Iterable[View] = (),
) -> View:
    """Return the cluster-wide summary: problems, last backup and root CA expiry."""
    problems = [
        *find_problems(node_views, service_views),
        *_domain_problems(domain_views),
        *((warning.sentence, warning.command) for warning in condition.warnings),
    ]
    return {
        "wrong": problems[:_MAX_PROBLEMS],
        "more": len(problems[_MAX_PROBLEMS:]),
        "backup": times.seconds(condition.last_backup_at),
        "root": times.seconds(condition.root_ca_ends_at),
    }


def find_problems(
    node_views: Mapping[str, View], service_views: Mapping[str, View]
) -> Iterator[tuple[str, str]]:
    """Yield a message and a suggested command for each problem, most severe first."""
    down = [node for node in node_views.values() if node["state"] != "ready"]
    if managers := [node["name"] for node in down if node["manager"]]:
        yield (
            f"{_format_subject(managers, 'manager')} down; to find the cause, run on the host",
            "swarmd status",
        )
    yield from _node_problems(node for node in node_views.values() if node["degraded"])
    for service in sorted(service_views.values(), key=lambda view: view["severity"]):
        if service["problem"]:
            name, state = service["name"], service["state"]
            verb = "has" if state == State.FAILED else "is"
            yield f"{name} {verb} {state}: {service['why']}", f"swarmd explain {name}"
    if workers := [node["name"] for node in down if not node["manager"]]:
        yield f"{_format_subject(workers, 'node')} down", "swarmctl node ls"
    yield from _node_problems(node for node in node_views.values() if not node["degraded"])


def _node_problems(node_views: Iterable[View]) -> Iterator[tuple[str, str]]:
    for node in node_views:
        if node["problems"]:
            state = "is degraded" if node["degraded"] else "has a warning"
            # The ID, because the node chooses its name and the command is meant to be copied.
            command = f"swarmd explain {node['id']}"
            yield f"node {node['name']} {state}: {'; '.join(node['problems'])}", command


def _domain_problems(domain_views: Iterable[View]) -> Iterator[tuple[str, str]]:
    """Report each error once, because a fault of the proxy affects all domains."""
    names: dict[str, list[str]] = {}
    for domain in domain_views:
        if domain["errors"]:
            names.setdefault(domain["errors"][0], []).append(domain["name"])
    for error, (first, *others) in names.items():
        subject = f"domains {first} and {len(others)} more" if others else f"domain {first}"
        yield f"{subject}: {error}", "swarmctl domain ls"


def _format_subject(names: Sequence[str], noun: str) -> str:
    if names[1:]:
        return f"{len(names)} {noun}s ({', '.join(names[:3])}{' …' if names[3:] else ''}) are"
    return f"{noun} {names[0]} is"
