"""What a job with a schedule runs once when a run of it has failed: `swarmd.cron.on-failure`.

It is a task like those of the run, on the node where one of them ended last, but for its command,
and it is never restarted. Its variable SWARMD_FAILURE says what happened.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

from swarmd import api, ids
from swarmd.api import labels, nodes, runs, services, tasks
from swarmd.store import WriteTx, by, get_cluster
from workers.manager.orchestrators import new_task
from workers.manager.orchestrators.updater import shut_down

FAILURE: Final = "SWARMD_FAILURE"


def start(tx: WriteTx, service: api.Service, command: str, now: float, random: Random) -> None:
    """Run the command, in place of one that an earlier failure left running."""
    found = tx.tasks.find(by.service(service.id))
    for one in found:
        if runs.is_failure_hook(one) and not tasks.is_terminal(one):
            shut_down(tx, one.id)
    made = new_task.template(service, get_cluster(tx), now)
    made.annotations.labels[labels.FAILURE_HOOK] = "true"
    container = made.spec.container
    container.ClearField("args")
    container.ClearField("healthcheck")
    container.command[:] = ["sh", "-c", command]
    container.env.append(f"{FAILURE}={service.update_status.message.replace('{{', '{ {')}")
    slot = 0 if services.is_per_node(service) else service.spec.replicated_job.total_completions
    new_task.create(tx, made, ids.new_id(random), slot, _place(tx, service, found))


def _place(tx: WriteTx, service: api.Service, found: Sequence[api.Task]) -> str:
    """The node to run on; empty where the scheduler is to choose one."""
    run = services.job_iteration(service)
    of_run = [one for one in found if one.job_iteration.index == run and one.node_id]
    for one in sorted(of_run, key=tasks.since, reverse=True):
        node = tx.nodes.get(one.node_id)
        if node is not None and nodes.can_take_tasks(node):
            return one.node_id
    return ""
