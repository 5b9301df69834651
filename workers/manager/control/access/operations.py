"""Recognize the updates that an operator may make: restart, scale, stop and start.

Clients send a whole spec for these, and an operator's copy has hidden values. The manager therefore
applies each operation to the stored spec, and stores the result that matches the request. Only
counts are ever copied from the request.
"""

from collections.abc import Iterator

from swarmd import api
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import spec_diff
from swarmd.store.redaction import redact


def match(
    stored: api.ServiceSpec, requested: api.ServiceSpec, *, is_redacted: bool
) -> api.ServiceSpec | None:
    """Return the spec to store for an operation, or None if the request changes anything else."""
    for result in _results(stored, requested):
        if not spec_diff.compare(redact(result) if is_redacted else result, requested):
            return result
    return None


def _results(stored: api.ServiceSpec, requested: api.ServiceSpec) -> Iterator[api.ServiceSpec]:
    started = _with_counts(stopping.started(stored), requested)
    yield _with_counts(stored, requested)
    yield started
    yield stopping.stopped(stored)
    yield stopping.stopped(started)  # a stopped schedule can be scaled


def _with_counts(spec: api.ServiceSpec, requested: api.ServiceSpec) -> api.ServiceSpec:
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    result.task.force_update = requested.task.force_update
    if result.HasField("replicated"):
        result.replicated.replicas = requested.replicated.replicas
    elif result.HasField("replicated_job"):
        result.replicated_job.max_concurrent = requested.replicated_job.max_concurrent
        result.replicated_job.total_completions = requested.replicated_job.total_completions
    return result
