"""What the page shows of a node, of a service, and of what is wrong (pure)."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, runs, services, tasks, times
from swarmd.api.protos.condition_pb2 import GetConditionResponse, NodeCondition
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.docker_json.enums import AVAILABILITIES, NODE_STATES

View = dict[str, Any]
_LATE_SECONDS: Final = 300.0
_LOOPS: Final = 3  # failures in that time, from which on a service counts as failing
_MOST_WRONG: Final = 20
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_Update = api.UpdateStatus.UpdateState
_UNDER_WAY: Final = {_Update.UPDATING: "updating", _Update.ROLLBACK_STARTED: "rolling back"}
_PAUSED: Final = frozenset({_Update.PAUSED, _Update.ROLLBACK_PAUSED})
STATES_BY_SEVERITY: Final = (
    "held",
    "failing",
    "paused",
    "waiting",
    "updating",
    "rolling back",
    "ok",
)
"""The states of a service, the worst first."""


def node_view(node: api.Node, there: Iterable[api.Task]) -> View:
    """`there` are the tasks on it, ended ones too."""
    living = [one for one in there if tasks.is_assigned(one)]
    reserved = [one.spec.resources.reservations for one in living]
    total = node.description.resources
    return {
        "id": node.id,
        "name": node.description.hostname or node.id,
        "rack": node.spec.annotations.labels.get("rack", ""),
        "manager": nodes.is_manager(node),
        "leader": node.manager_status.leader,
        "state": NODE_STATES.name(node.status.state),
        "availability": AVAILABILITIES.name(node.spec.availability),
        "cpus": [sum(one.nano_cpus for one in reserved) / 1e9, total.nano_cpus / 1e9],
        "memory": [sum(one.memory_bytes for one in reserved), total.memory_bytes],
        "tasks": sorted(Counter(one.service_id for one in living).items()),
    }


def service_view(
    service: api.Service, there: Sequence[api.Task], breaker: Breaker | None, now: float
) -> View:
    """`there` are all its tasks; `breaker` is the one that holds it."""
    wanted = [one for one in there if tasks.is_wanted_job(one) and not tasks.is_terminal(one)]
    running = sum(map(tasks.is_running, wanted))
    count = service.spec.replicated.replicas if services.is_replicated(service) else len(wanted)
    state, why = _state(service, there, wanted, breaker, now)
    newest = service.spec_version.index
    return {
        "id": service.id,
        "name": service.spec.annotations.name,
        "image": service.spec.task.container.image,
        "mode": (service.spec.WhichOneof("mode") or "replicated").replace("_", " "),
        "scales": services.is_replicated(service),
        "running": running,
        "wanted": count,
        "state": state,
        "why": why,
        "new": sum(tasks.is_running(one) and one.spec_version.index == newest for one in wanted),
        "version": newest,
    }


def vitals_view(one: NodeCondition, memory: int) -> View:
    """How its host fares; rounded, so that a page redraws only what can be seen to change."""
    known = one.HasField("use")
    return {
        "cpu": 5 * round(one.use.cpu_percent / 5) if known else None,
        "memory": round(100 * one.use.memory_bytes / memory) if known and memory else None,
        "lag": round(one.lag_seconds) if one.HasField("lag_seconds") else None,
        "ends": times.seconds(one.certificate_ends_at),
    }


def _state(
    service: api.Service,
    there: Sequence[api.Task],
    wanted: Sequence[api.Task],
    breaker: Breaker | None,
    now: float,
) -> tuple[str, str]:
    if breaker is not None:
        return "held", f"its tasks fail everywhere in the same way ({breaker.reason})"
    late = [
        one
        for one in there
        if one.status.state in _FAILED and now - times.seconds(one.status.timestamp) < _LATE_SECONDS
    ]
    if len(late) >= _LOOPS and not runs.has_schedule(service):
        last = max(late, key=lambda one: times.seconds(one.status.timestamp))
        return "failing", f"{len(late)} tasks failed of late, the last one: {last.status.err}"
    update = service.update_status
    if update.state in _PAUSED and not runs.has_schedule(service):
        return "paused", update.message
    told = next((one.status.err for one in wanted if one.status.err), "")
    if told and not all(map(tasks.is_running, wanted)):
        return "waiting", told
    return _UNDER_WAY.get(update.state, "ok"), ""


def cluster_view(
    condition: GetConditionResponse, there: Mapping[str, View], running: Mapping[str, View]
) -> View:
    """What concerns all; `there` and `running` are nodes and services as they are shown."""
    told = [
        *find_problems(there, running),
        *((one.sentence, one.command) for one in condition.warnings),
    ]
    return {
        "wrong": told[:_MOST_WRONG],
        "more": len(told[_MOST_WRONG:]),
        "backup": times.seconds(condition.last_backup_at),
        "root": times.seconds(condition.root_ca_ends_at),
    }


def find_problems(
    there: Mapping[str, View], running: Mapping[str, View]
) -> Iterator[tuple[str, str]]:
    """Each thing that is wrong in one sentence, with the command that helps; the worst first."""
    down = [one for one in there.values() if one["state"] != "ready"]
    if lost := [one["name"] for one in down if one["manager"]]:
        yield f"{_named(lost, 'manager')} not there; to see why, on its host", "swarmd status"
    for state in STATES_BY_SEVERITY[:4]:
        for one in running.values():
            if one["state"] == state:
                sentence = f"{one['name']} is {state}: {one['why']}"
                yield sentence, f"swarmctl explain {one['name']}"
    if workers := [one["name"] for one in down if not one["manager"]]:
        yield f"{_named(workers, 'node')} not there", "swarmctl node ls"


def _named(names: Sequence[str], what: str) -> str:
    if names[1:]:
        return f"{len(names)} {what}s ({', '.join(names[:3])}{' …' if names[3:] else ''}) are"
    return f"{what} {names[0]} is"
