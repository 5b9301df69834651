"""For whom the tasks of a service wait before they start: a label, read, written, judged (pure).

`swarmd.depends-on=db=healthy,migrate=completed` names services; a name alone means started. What
runs already is not stopped when a dependency fails later.
"""

from collections.abc import Collection, Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Final

from swarmd import api
from swarmd.api import options, runs, services, tasks
from swarmd.api.option_types import Condition as Condition  # noqa: PLC0414 - re-exported

_RUNNING: Final = api.TaskState.RUNNING
_COMPLETE: Final = api.TaskState.COMPLETE
_STARTED: Final = (api.TaskState.STARTING, _RUNNING, _COMPLETE, api.TaskState.FAILED)


def read(spec: api.ServiceSpec) -> dict[str, Condition]:
    """Return the condition that each dependency must meet, by service name."""
    return dict(options.of_service(spec).depends_on)


def to_label(wanted: Mapping[str, Condition]) -> str:
    return ",".join(f"{name}={condition}" for name, condition in sorted(wanted.items()))


def is_met(condition: Condition, one: api.Service | None, found: Iterable[api.Task]) -> bool:
    """Whether this service, with these tasks, lets others start.

    One that is gone, asks for no task or rests between two runs holds nobody.
    """
    if one is None or runs.has_schedule(one):
        return True
    if services.is_replicated(one) and not one.spec.replicated.replicas:
        return True
    if condition is Condition.COMPLETED:
        return _has_completed(one, [task for task in found if _is_of_now(task, one)])
    states = _STARTED if condition is Condition.STARTED else (_RUNNING, _COMPLETE)
    return any(
        task.status.state in states
        and not tasks.was_interrupted(task)
        and not tasks.is_unreachable(task)
        and (tasks.is_running(task) or _is_of_now(task, one))
        for task in found
    )


def _is_of_now(task: api.Task, one: api.Service) -> bool:
    """It does what the service asks for at present, and not what it asked for before."""
    if services.is_job(one):
        return task.job_iteration.index == services.job_iteration(one)
    return task.spec == one.spec.task


def _has_completed(one: api.Service, found: Collection[api.Task]) -> bool:
    done = [task for task in found if task.status.state == _COMPLETE]
    if services.is_per_node(one):
        return bool(done) and {t.node_id for t in done} == {t.node_id for t in found}
    return len({t.slot for t in done}) >= (
        one.spec.replicated_job.total_completions or one.spec.replicated.replicas
    )


def describe_unmet(unmet: Mapping[str, Condition]) -> str:
    """`waits until db is healthy and migrate has completed`; nothing where all is met."""
    words = {
        Condition.STARTED: "has started",
        Condition.HEALTHY: "is healthy",
        Condition.COMPLETED: "has completed",
    }
    parts = [f"{name} {words[condition]}" for name, condition in sorted(unmet.items())]
    return f"waits until {' and '.join(parts)}" if parts else ""


def cycle(graph: Mapping[str, Collection[str]]) -> list[str]:
    """A way from one of them back to itself, each waiting for the next; empty where none leads."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def in_order(graph: Mapping[str, Collection[str]]) -> list[str]:
    """All of them, each after those that it waits for, else by name; there must be no cycle."""
    found: dict[str, None] = {}

    def add(name: str) -> None:
        if name in graph and name not in found:
            for other in sorted(graph[name]):
                add(other)
            found[name] = None

    for name in sorted(graph):
        add(name)
    return list(found)
