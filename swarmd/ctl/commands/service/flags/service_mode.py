"""Apply the flags for a service's mode and task counts."""

from collections.abc import Mapping
from typing import Any

import click

from swarmd import api


def set_mode(spec: api.ServiceSpec, mode: str) -> None:
    """Set the mode. Replicated services and jobs start with a count of one."""
    field = mode.replace("-", "_")
    getattr(spec, field).SetInParent()
    if field == "replicated":
        spec.replicated.replicas = 1
    elif field == "replicated_job":
        spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = 1


def merge_mode(spec: api.ServiceSpec, flags: Mapping[str, Any]) -> None:
    """Apply the task count flags. Raise UsageError for flags that the mode does not support."""
    mode = (spec.WhichOneof("mode") or "replicated").replace("_", "-")
    if mode.endswith("job") and any(name.startswith(("update_", "rollback_")) for name in flags):
        raise click.UsageError("update and rollback configuration is not supported for jobs")
    _require_mode(flags, "replicas", mode, ("replicated", "replicated-job"))
    _require_mode(flags, "replicas_max_per_node", mode, ("replicated", "replicated-job"))
    _require_mode(flags, "max_concurrent", mode, ("replicated-job",))
    if "replicas" in flags:
        set_replicas(spec, flags["replicas"])
    if "max_concurrent" in flags:
        spec.replicated_job.max_concurrent = flags["max_concurrent"]
    if "replicas_max_per_node" in flags:
        spec.task.placement.max_replicas = flags["replicas_max_per_node"]


def _require_mode(flags: Mapping[str, Any], name: str, mode: str, modes: tuple[str, ...]) -> None:
    if name in flags and mode not in modes:
        flag = "--" + name.replace("_", "-")
        raise click.UsageError(
            f"{flag} can only be used with a {' or '.join(modes)} service, not a {mode} service"
        )


def set_replicas(spec: api.ServiceSpec, count: int) -> None:
    """Set the replica count, or a job's total completions.

    A job's concurrency follows the total unless it was limited separately.
    """
    if spec.HasField("replicated_job"):
        job = spec.replicated_job
        if job.max_concurrent == job.total_completions:
            job.max_concurrent = count
        job.total_completions = count
    else:
        spec.replicated.replicas = count
