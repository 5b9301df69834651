"""Check that the replicas of a canary update still work."""

from collections.abc import Iterable
from dataclasses import replace

from swarmd import api
from swarmd.rules import defaults
from swarmd.rules.display.words import counted
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases.canaries import is_ready
from swarmd.rules.replicas._proof import has_worked
from swarmd.rules.replicas.slots import Facts
from swarmd.rules.replicas.state import Replica, State
from swarmd.rules.replicas.summary import Summary


def find_problem(
    service: api.Service,
    service_tasks: Iterable[api.Task],
    now: float,
    *,
    facts: Facts | None = None,
) -> str:
    """Return why a canary that has passed its monitor period is not running now, or ""."""
    if not is_ready(service):
        return ""
    if stopping.is_stopped(service.spec):
        return "the service is stopped"
    keys: list[int | str] = [*service.canary.slots, *service.canary.node_ids]
    own = [task for task in service_tasks if task.spec_version == service.spec_version]
    facts = facts or Facts(service, own, dict.fromkeys(service.canary.node_ids, api.Node()), now)
    replicas = {item.slot.key: item for item in Summary(replace(facts, tasks=own)).replicas}
    for key in keys:
        if problem := _describe(replicas[key], service) if key in replicas else "has no task":
            return f"{service.spec.annotations.name}.{key} {problem}"
    return ""


def _describe(replica: Replica, service: api.Service) -> str:
    seconds = defaults.monitor(service.spec.update)
    if has_worked([replica], seconds):
        return ""
    if replica.state is not State.RUNNING:
        return f"is {replica.state}: {replica.reason}".removesuffix(": ")
    text = f"has run for less than {seconds:g} s"
    return f"{text} after {counted(replica.restarts, 'restart')}" if replica.restarts else text


def describe(
    service: api.Service,
    service_tasks: Iterable[api.Task],
    now: float,
    *,
    facts: Facts | None = None,
) -> str:
    """Return the update status message, corrected for the present state of the canary replicas."""
    problem = find_problem(service, service_tasks, now, facts=facts)
    return f"canary not ready: {problem}" if problem else service.update_status.message
