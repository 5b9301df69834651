"""Build the JSON views of nodes, services and cluster problems that the dashboard renders."""

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import labels, nodes, services, tasks, times
from swarmd.api.enums import enum_name
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import stopping
from swarmd.api.networking import listening
from swarmd.api.protos.condition_pb2 import GetConditionResponse, NodeCondition
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.releases import canaries
from swarmd.api.scheduling import node_problems
from swarmd.docker_json.enums import AVAILABILITIES, NODE_STATES
from workers.web.dashboard.activity import FAILED_STATES, activity_view

View = dict[str, Any]
_FAILURE_WINDOW: Final = 300.0
_FAILURE_THRESHOLD: Final = 3  # failures within the window that mark a service as failing
_MAX_PROBLEMS: Final = 20
_MAX_COMMAND_CHARS: Final = 2000
_MAX_PORTS: Final = 20
_Update = api.UpdateStatus.UpdateState
_IN_PROGRESS: Final = {_Update.UPDATING: "updating", _Update.ROLLBACK_STARTED: "rolling back"}
_PAUSED: Final = frozenset({_Update.PAUSED, _Update.ROLLBACK_PAUSED})
_PROBLEM_STATES: Final = ("held", "failing", "paused", "waiting")  # most severe first


def node_view(node: api.Node, all_tasks: Iterable[api.Task]) -> View:
    """Return the view of a node. `all_tasks` includes its finished tasks."""
    active = [task for task in all_tasks if tasks.is_assigned(task)]
    reserved = [task.spec.resources.reservations for task in active]
    total = node.description.resources
    return {
        "id": node.id,
        "name": node.description.hostname or node.id,
        "rack": node.spec.annotations.labels.get("rack", ""),
        "manager": nodes.is_manager(node),
        "leader": node.manager_status.leader,
        "state": NODE_STATES.name(node.status.state),
        "degraded": node_problems.is_degraded(node),
        "problems": node_problems.summaries(node),
        "availability": AVAILABILITIES.name(node.spec.availability),
        "cpus": [sum(resources.nano_cpus for resources in reserved) / 1e9, total.nano_cpus / 1e9],
        "memory": [sum(resources.memory_bytes for resources in reserved), total.memory_bytes],
        "tasks": sorted(Counter(task.service_id for task in active).items()),
    }


def service_view(
    service: api.Service,
    all_tasks: Sequence[api.Task],
    breaker: Breaker | None,
    now: float,
    nodes_by_id: Mapping[str, api.Node],
) -> View:
    """Return the view of a service. `breaker` is its open circuit breaker, if any."""
    desired = [
        task for task in all_tasks if tasks.is_wanted_job(task) and not tasks.is_terminal(task)
    ]
    running = [task for task in desired if tasks.is_serving(task, nodes_by_id.get(task.node_id))]
    count = service.spec.replicated.replicas if services.is_replicated(service) else len(desired)
    state, reason = _service_state(service, all_tasks, desired, breaker, now)
    restarts = [tasks.restart_count(task, task.status) for task in desired]
    newest, container = service.spec_version.index, service.spec.task.container
    return {
        "id": service.id,
        "name": service.spec.annotations.name,
        "stack": service.spec.annotations.labels.get(labels.STACK, ""),
        "image": container.image,
        "command": shlex.join([*container.command, *container.args])[:_MAX_COMMAND_CHARS],
        "ports": _describe_ports(service),
        "mode": (service.spec.WhichOneof("mode") or "replicated").replace("_", " "),
        "scales": services.is_replicated(service),
        # Starting a finished job again would run it again.
        "stops": bool(desired) or runs.has_schedule(service) or not services.is_job(service),
        "running": len(running),
        "wanted": count,
        "state": state,
        "why": reason,
        "new": sum(task.spec_version.index == newest for task in running),
        "version": newest,
        "restarts": sum(restarts) if restarts else None,
        **activity_view(service, all_tasks, desired, now),
    }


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


def _service_state(
    service: api.Service,
    all_tasks: Sequence[api.Task],
    desired: Sequence[api.Task],
    breaker: Breaker | None,
    now: float,
) -> tuple[str, str]:
    if stopping.is_stopped(service.spec):
        return "stopped", ""
    if breaker is not None:
        return "held", f"it keeps failing with the same error ({breaker.reason})"
    failures = [
        task
        for task in all_tasks
        if task.status.state in FAILED_STATES
        and now - times.seconds(task.status.timestamp) < _FAILURE_WINDOW
    ]
    if len(failures) >= _FAILURE_THRESHOLD and not runs.has_schedule(service):
        last = max(failures, key=lambda task: times.seconds(task.status.timestamp))
        return "failing", f"{len(failures)} recent failures; last error: {last.status.err}"
    update = service.update_status
    if update.state in _PAUSED and not runs.has_schedule(service):
        return "updating" if canaries.is_healthy(service) else "paused", update.message
    error = next((task.status.err for task in desired if task.status.err), "")
    if error and not all(map(tasks.is_serving, desired)):
        is_unhealthy = tasks.Impairment.UNHEALTHY in map(tasks.impairment, desired)
        return "failing" if is_unhealthy else "waiting", error
    return _IN_PROGRESS.get(update.state, "ok"), ""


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
    for state in _PROBLEM_STATES:
        for service in service_views.values():
            if service["state"] == state:
                message = f"{service['name']} is {state}: {service['why']}"
                yield message, f"swarmctl explain {service['name']}"
    for service in service_views.values():
        if service["state"] == "ok" and service["activity"] == "failed":
            yield f"{service['name']}: {service['error']}", f"swarmctl explain {service['name']}"
    if workers := [node["name"] for node in down if not node["manager"]]:
        yield f"{_format_subject(workers, 'node')} down", "swarmctl node ls"
    yield from _node_problems(node for node in node_views.values() if not node["degraded"])


def _node_problems(node_views: Iterable[View]) -> Iterator[tuple[str, str]]:
    for node in node_views:
        if node["problems"]:
            state = "is degraded" if node["degraded"] else "has a warning"
            # The ID, because the node chooses its name and the command is meant to be copied.
            command = f"swarmctl explain {node['id']}"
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
