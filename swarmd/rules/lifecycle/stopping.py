"""Stop a service without removing it, and start it again.

Stopping is an ordinary spec change, so managers of all releases honor it:

    replicated       The replica count is set to 0.
    replicated job   The concurrency is set to 0.
    global           A constraint that matches no node is added. The same applies to global jobs.
    scheduled job    The schedule is paused.

The label `swarmd.stopped` keeps the previous values, as in `replicas=3`. It is ignored once another
client undoes the change, as `docker service scale` does.
"""

from typing import Final

from swarmd import api
from swarmd.rules import labels

_NO_NODE: Final = "node.id==stopped"
_REPLICAS: Final = "replicas"
_MAX_DIGITS: Final = 19


def is_stopped(spec: api.ServiceSpec) -> bool:
    """Return whether the service was stopped and has not been started or scaled up since."""
    if labels.STOPPED not in spec.annotations.labels:
        return False
    if _has_schedule(spec):
        from swarmd.rules.settings import options  # noqa: PLC0415 - listings do not need it

        return options.of_service(spec).schedule_paused
    if _is_per_node(spec):
        return _NO_NODE in spec.task.placement.constraints
    return not _replicas(spec)


def is_off(spec: api.ServiceSpec) -> bool:
    """Return whether the service is stopped or has no replicas."""
    return is_stopped(spec) or (spec.HasField("replicated") and not spec.replicated.replicas)


def stopped(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec that runs no tasks."""
    result = started(spec)
    service_labels = result.annotations.labels
    saved = {"mode": str(result.WhichOneof("mode"))}
    if _has_schedule(result):
        if labels.CRON_PAUSED in service_labels:
            saved[labels.CRON_PAUSED] = service_labels[labels.CRON_PAUSED]
        service_labels[labels.CRON_PAUSED] = "true"
    elif _is_per_node(result):
        if result.task.HasField("placement") and not result.task.placement.ByteSize():
            saved["placement"] = "empty"  # tasks compare unequal if the field is only cleared
        result.task.placement.constraints.append(_NO_NODE)
    else:
        saved = {_REPLICAS: str(_replicas(result))}
        _set_replicas(result, 0)
    from swarmd.rules.jobs import schedules  # noqa: PLC0415 - listings do not need it

    if schedules.is_for_swarm_cronjob(api.Service(spec=result)):
        saved[labels.CRONJOB] = service_labels[labels.CRONJOB]
        service_labels[labels.CRONJOB] = "false"
    service_labels[labels.STOPPED] = ",".join(f"{key}={value}" for key, value in saved.items())
    return result


def started(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec as it was before the service was stopped."""
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    service_labels = result.annotations.labels
    entries = (entry.partition("=") for entry in service_labels.pop(labels.STOPPED, "").split(","))
    saved = {key: value for key, _, value in entries}
    if not is_stopped(spec):
        return result
    if _has_schedule(result):
        del service_labels[labels.CRON_PAUSED]
    elif _is_per_node(result):
        result.task.placement.constraints.remove(_NO_NODE)
        if not result.task.placement.ByteSize() and "placement" not in saved:
            result.task.ClearField("placement")
    else:
        count = saved.get(_REPLICAS, "")
        is_valid = count.isascii() and count.isdecimal() and len(count) <= _MAX_DIGITS
        _set_replicas(result, int(count) if is_valid else 1)
    for label in saved.keys() & {labels.CRON_PAUSED, labels.CRONJOB}:
        service_labels[label] = saved[label]
    return result


def _has_schedule(spec: api.ServiceSpec) -> bool:
    return labels.CRON in spec.annotations.labels


def _is_per_node(spec: api.ServiceSpec) -> bool:
    return spec.WhichOneof("mode") in ("global", "global_job")


def _replicas(spec: api.ServiceSpec) -> int:
    return spec.replicated.replicas or spec.replicated_job.max_concurrent


def _set_replicas(spec: api.ServiceSpec, count: int) -> None:
    if spec.HasField("replicated_job"):
        spec.replicated_job.max_concurrent = count
    else:
        spec.replicated.replicas = count
