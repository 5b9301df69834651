"""SwarmKit's default values for unset spec fields. Clients rely on them.

An absent restart policy means ANY with a 5 s delay, but a policy with an unset condition means
NONE. Likewise, an update config with parallelism 0 updates all tasks at once.
"""

from typing import Final

from swarmd import api
from swarmd.api import images, times

STOP_GRACE_SECONDS: Final = 10.0
RESTART_DELAY_SECONDS: Final = 5.0
MONITOR_SECONDS: Final = 5.0
UPDATE_PARALLELISM: Final = 1
HEARTBEAT_SECONDS: Final = 5.0
TASK_HISTORY: Final = 5
NODE_CERTIFICATE_SECONDS: Final = 90 * 24 * 3600.0
CLUSTER_NAME: Final = "default"

_Condition = api.RestartPolicy.RestartCondition


def restart_policy() -> api.RestartPolicy:
    """Return the default restart policy."""
    delay = times.duration(RESTART_DELAY_SECONDS)
    return api.RestartPolicy(condition=_Condition.ANY, delay=delay)


def update_config() -> api.UpdateConfig:
    """Return the default update and rollback config: one task at a time, pausing on failure."""
    return api.UpdateConfig(
        parallelism=UPDATE_PARALLELISM,
        monitor=times.duration(MONITOR_SECONDS),
        failure_action=api.UpdateConfig.FailureAction.PAUSE,
        order=api.UpdateConfig.UpdateOrder.STOP_FIRST,
    )


def restart_condition(spec: api.TaskSpec) -> api.RestartPolicy.RestartCondition.ValueType:
    return spec.restart.condition if spec.HasField("restart") else _Condition.ANY


def restart_delay(spec: api.TaskSpec) -> float:
    """Return the seconds between a task's exit and the start of its replacement."""
    if spec.restart.HasField("delay"):
        return times.seconds(spec.restart.delay)
    return RESTART_DELAY_SECONDS


def restarts_immediately(spec: api.TaskSpec) -> bool:
    """Return whether this is a host process without an explicit restart delay."""
    return images.is_host(spec.container.image) and not spec.restart.HasField("delay")


def stop_grace(spec: api.TaskSpec) -> float:
    """Return the seconds between the stop signal and SIGKILL."""
    if spec.container.HasField("stop_grace_period"):
        return times.seconds(spec.container.stop_grace_period)
    return STOP_GRACE_SECONDS


def monitor(config: api.UpdateConfig) -> float:
    """Return the seconds during which a new task's failure counts against the update."""
    return times.seconds(config.monitor) if config.HasField("monitor") else MONITOR_SECONDS


def interpolate(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec with the defaults filled in."""
    full = api.ServiceSpec()
    full.CopyFrom(spec)
    _interpolate_task(full.task)
    is_job = spec.HasField("replicated_job") or spec.HasField("global_job")
    if restarts_immediately(spec.task) and not is_job:
        # Clients send this spec back in updates, which would make the default delay explicit.
        full.task.restart.ClearField("delay")
    if not full.HasField("update"):
        full.update.CopyFrom(update_config())
    if not full.HasField("rollback"):
        full.rollback.CopyFrom(update_config())
    for config in (full.update, full.rollback):
        if not config.HasField("monitor"):
            config.monitor.CopyFrom(times.duration(MONITOR_SECONDS))
    return full


def _interpolate_task(task: api.TaskSpec) -> None:
    task.resources.SetInParent()
    task.placement.SetInParent()
    if not task.HasField("restart"):
        task.restart.CopyFrom(restart_policy())
    if not task.restart.HasField("delay"):
        task.restart.delay.CopyFrom(times.duration(RESTART_DELAY_SECONDS))
    if task.HasField("container"):
        _interpolate_container(task.container)


def _interpolate_container(container: api.ContainerSpec) -> None:
    container.pull_options.SetInParent()
    container.dns_config.SetInParent()
    if not container.HasField("stop_grace_period"):
        container.stop_grace_period.CopyFrom(times.duration(STOP_GRACE_SECONDS))
