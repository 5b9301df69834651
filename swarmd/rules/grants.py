"""What a grant means, for the managers that enforce it and the clients that predict its effect."""

from collections.abc import Iterable, Sequence
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.api.protos.access_pb2 import Grant
from swarmd.rules.releases.equivalence import keep_stored_form

LIMITS_FORMAT: Final = 1
WILDCARD: Final = "*"


def role_of(grant: Grant) -> Grant.Role.ValueType:
    """Return the role that a grant gives. Use this instead of the field: see `set_limits`."""
    is_limited = grant.role == Grant.VIEWER and grant.limits.format == LIMITS_FORMAT
    return Grant.DEPLOYER if is_limited else grant.role


def set_limits(grant: Grant, limits: Grant.Limits) -> None:
    """Add limits to a deployer's grant.

    Such a grant is stored with the role VIEWER, and `role_of` checks the format of its limits.
    """
    grant.limits.CopyFrom(limits)
    grant.limits.format, grant.role = LIMITS_FORMAT, Grant.VIEWER


def covers(scope: str, stack: str) -> bool:
    """Return whether a grant's stack, which may be empty or a prefix, includes a stack."""
    if scope.endswith(WILDCARD):
        return stack.startswith(scope.removesuffix(WILDCARD))
    return scope in ("", stack)


def select(grants: Iterable[Grant], role: Grant.Role.ValueType, stack: str) -> list[Grant]:
    """Return the grants that give at least this role in the stack."""
    return [grant for grant in grants if role_of(grant) >= role and covers(grant.stack, stack)]


def max_memory(grants: Iterable[Grant]) -> int:
    """Return the most bytes that any of the grants allows a task, or 0 if there is no cap."""
    return _highest([grant.limits.max_memory_bytes for grant in grants])


def max_cpu(grants: Iterable[Grant]) -> int:
    """Return the most nano CPUs that any of the grants allows a task, or 0 if there is no cap."""
    return _highest([grant.limits.max_nano_cpus for grant in grants])


def _highest(caps: Sequence[int]) -> int:
    return max(caps, default=0) if all(caps) else 0


def with_defaults(
    spec: api.ServiceSpec, stored: api.ServiceSpec, grants: Sequence[Grant]
) -> api.ServiceSpec:
    """Return a copy of a deployer's spec with the settings that the manager adds."""
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    if not (grants and spec.task.HasField("container")):
        return result
    if not images.is_host(spec.task.container.image):  # the Docker CLI cannot send this setting
        result.task.container.privileges.no_new_privileges = True
    limits = result.task.resources.limits
    if not limits.memory_bytes and (memory := max_memory(grants)):
        limits.memory_bytes = memory
    if not limits.nano_cpus and (cpu := max_cpu(grants)):
        limits.nano_cpus = cpu
    if result != spec:
        keep_stored_form(result, stored)
    return result


def format_memory(size: int) -> str:
    """Return an exact size in the form that the flags accept."""
    for shift, unit in ((30, "g"), (20, "m"), (10, "k")):
        if not size % (1 << shift):
            return f"{size >> shift}{unit}"
    return str(size)


def format_cpu(nano_cpus: int) -> str:
    return f"{nano_cpus / 1e9:.9f}".rstrip("0").rstrip(".")


def format_ports(ranges: Iterable[Grant.PortRange]) -> str:
    return ",".join(
        str(span.first) if span.first == span.last else f"{span.first}-{span.last}"
        for span in ranges
    )


def format_limits(limits: Grant.Limits) -> str:
    """Return the flags of `role grant` that set these limits."""
    values: dict[str, Iterable[object]] = {
        "--host-port": [format_ports([span]) for span in limits.host_ports],
        "--read-only-path": limits.read_only_paths,
        "--writable-path": limits.writable_paths,
        "--network": limits.networks,
        "--secret": limits.secrets,
        "--config": limits.configs,
        "--domain": limits.domains,
        "--max-memory": [limits.max_memory_bytes and format_memory(limits.max_memory_bytes)],
        "--max-cpu": [limits.max_nano_cpus and format_cpu(limits.max_nano_cpus)],
        "--max-replicas": [limits.max_replicas],
    }
    flags = [f"{flag} {item}" for flag, items in values.items() for item in items if item]
    if limits.private_network:
        flags.insert(0, "--private-network")
    return " ".join(flags)
