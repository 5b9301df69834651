"""One-off tasks, which give a command the context of a service without being one of its replicas.

A one-off task has no service ID, so it is not restarted, updated or sent any traffic. Its main
process only sleeps, and the command runs next to it.
"""

from typing import Final

from swarmd import api
from swarmd.api import images, services
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options

_FOREVER: Final = str(2**31 - 1)
_LIFECYCLE_OPTIONS: Final = (
    *("auto_port", "auto_rebalance", "depends_on", "drain_timeout", "node_loss", "notify"),
    *("reload_signal", "restart_memory", "schedule", "stop_delay", "wait_for_children"),
    *("min_uptime", "reload_command", "run_at_boot", "stop_command", "health", "watchdog"),
    *("skip_on_rollback", "keep_volumes"),
)
"""Prefixes of the options that apply only to a service's own command."""


def service_id(task: api.Task) -> str:
    """Return the ID of the task's service, or of the service that a one-off task is based on."""
    return task.service_id or task.annotations.labels.get(labels.ONE_OFF, "")


def is_one_off(task: api.Task) -> bool:
    return not task.service_id and labels.ONE_OFF in task.annotations.labels


def is_build(task: api.Task) -> bool:
    """Return whether a node only prepares the task, which builds a release for a deployment."""
    return is_one_off(task) and task.desired_state == api.TaskState.READY


def build(service: api.Service) -> api.Task:
    """Build a one-off task, without an ID or a status."""
    spec = stopping.started(service.spec)
    task = api.Task(
        slot=0 if services.is_per_node(service) else 1,
        spec=spec.task,
        service_annotations=spec.annotations,
        desired_state=api.TaskState.RUNNING,
    )
    task.annotations.labels[labels.ONE_OFF] = service.id
    task.spec.restart.CopyFrom(api.RestartPolicy(condition=api.RestartPolicy.NONE))
    task.spec.log_driver.CopyFrom(api.Driver(name="none"))
    task.spec.placement.max_replicas = 0
    if not task.spec.networks:
        task.spec.networks.extend(spec.networks)
    for network in task.spec.networks:
        network.ClearField("aliases")
        network.ClearField("addresses")
    container = task.spec.container
    container.command[:] = ["/bin/sleep" if images.is_host(container.image) else "sleep"]
    container.args[:] = [_FOREVER]
    container.healthcheck.CopyFrom(api.HealthConfig(test=["NONE"]))
    container.stop_signal = "SIGKILL"  # sleep ignores other signals as a container's first process
    for label_map in (task.service_annotations.labels, container.labels):
        for label in list(label_map):
            if not _applies(label):
                del label_map[label]
    return task


def _applies(label: str) -> bool:
    """Return whether to keep a label. Those of other tools could attract traffic from a proxy."""
    if option := options.BY_LABEL.get(label):
        return not option.name.startswith(_LIFECYCLE_OPTIONS)
    return label == labels.STACK
