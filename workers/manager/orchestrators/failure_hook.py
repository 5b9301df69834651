"""The `swarmd.cron.on-failure` hook, which runs once after a scheduled run fails.

The hook is a copy of the job's task with a different command. It runs on the node where a task of
the run last exited and is never restarted. SWARMD_FAILURE contains the reason for the failure.
"""

from collections.abc import Sequence
from random import Random

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common import ids
from swarmd.rules.display.runs import describe_last
from swarmd.rules.jobs import outcomes, runs
from swarmd.rules.settings.options import OPTIONS
from swarmd.store import WriteTx, by, get_cluster
from workers.manager.orchestrators import new_task
from workers.manager.orchestrators.replica_restarts.replacements import shut_down


def start(tx: WriteTx, service: api.Service, command: str, now: float, rng: Random) -> None:
    """Create the hook task, and stop any hook that is still running from an earlier failure."""
    service_tasks = tx.tasks.find(by.service(service.id))
    for task in service_tasks:
        if tasks.is_failure_hook(task) and not tasks.is_terminal(task):
            shut_down(tx, task.id)
    template = new_task.template(service, get_cluster(tx), now)
    TaskLabel.FAILURE_HOOK.write(template, True)
    container = template.spec.container
    container.ClearField("args")
    container.ClearField("healthcheck")
    for name in ("health_http", "health_tcp", "watchdog"):
        for labels in (template.service_annotations.labels, container.labels):
            labels.pop(OPTIONS[name].label, None)
    container.command[:] = ["sh", "-c", command]
    container.env.append(f"{runs.FAILURE_VARIABLE}={describe_last(service).replace('{{', '{ {')}")
    slot = 0 if services.is_per_node(service) else service.spec.replicated_job.total_completions
    new_task.create(tx, template, ids.new_id(rng), slot, _choose_node(tx, service, service_tasks))


def _choose_node(tx: WriteTx, service: api.Service, service_tasks: Sequence[api.Task]) -> str:
    """Return the ID of the node for the hook, or "" to let the scheduler choose."""
    for task in sorted(outcomes.of_run(service, service_tasks), key=tasks.since, reverse=True):
        node = tx.nodes.get(task.node_id)
        if node is not None and nodes.can_take_tasks(node):
            return task.node_id
    return ""
