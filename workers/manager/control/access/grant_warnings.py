"""Warn about new grants that may not have the intended effect."""

import grp
import pwd
from collections.abc import Iterator, Sequence

from swarmd.api.protos.access_pb2 import Grant
from swarmd.rules.grants import covers
from swarmd.rules.releases.payload_versions import base_name
from swarmd.store import ReadTx
from workers.manager.control.access import grants
from workers.manager.control.access.permissions import describe_scope


def find(tx: ReadTx, requested: Sequence[Grant]) -> Iterator[str]:
    """Yield the warnings, or raise InvalidArgumentError for another name of root. Blocks."""
    all_grants = {grants.key(grant): grant for grant in (*tx.grants.find(), *requested)}
    for grant in requested:
        yield from _check_names(grant)
        yield from _check_shared(tx, grant)
        yield from _check_cpus(tx, grant)
        for other in all_grants.values():
            yield from _compare(grant, other)


def _check_names(grant: Grant) -> Iterator[str]:
    try:
        pwd.getpwnam(grant.user) if grant.user else grp.getgrnam(grant.group)
    except KeyError:
        yield (
            f"{grants.describe_subject(grant)} does not exist on the leader: create it on each"
            " manager that it connects to"
        )
    for name in grant.run_as:
        if (uid := _find_uid(name)) == 0:
            raise grants.root_error(name)
        if uid is None:
            yield (
                f"--run-as {name} names no user on the leader: create it on each node that runs"
                " the tasks"
            )


def _find_uid(name: str) -> int | None:
    """Return the ID of a user. A number needs no account, as in a container."""
    try:
        return int(name) if name.isdecimal() else pwd.getpwnam(name).pw_uid
    except KeyError:
        return None


def _check_shared(tx: ReadTx, grant: Grant) -> Iterator[str]:
    for kind in ("network", "secret", "config"):
        objects = getattr(tx, f"{kind}s").find()
        names = {
            item.spec.annotations.name if kind == "network" else base_name(item) for item in objects
        }
        for name in set(getattr(grant.limits, f"{kind}s")) - names:
            yield f"{kind} {name} does not exist: create it before a deployment uses it"


def _check_cpus(tx: ReadTx, grant: Grant) -> Iterator[str]:
    """The cap is also the default limit, and Docker Engine rejects one above its host's CPUs."""
    small = sorted(
        node.description.hostname
        for node in tx.nodes.find()
        if 0 < node.description.resources.nano_cpus < grant.limits.max_nano_cpus
    )
    if small and any(name.isdecimal() for name in grant.run_as):
        yield (
            f"--max-cpu is more than the CPUs of node {small[0]}, where a container without its own"
            " CPU limit will fail: use a lower value"
        )


def _compare(grant: Grant, other: Grant) -> Iterator[str]:
    """Warn if two deployer grants share a user across stacks, or if one weakens the other."""
    if other is grant or not (grant.run_as and other.run_as):
        return
    if covers(grant.stack, other.stack) or covers(other.stack, grant.stack):
        if grants.describe_subject(grant) == grants.describe_subject(other):
            for strict, lax in ((grant, other), (other, grant)):
                if lifted := [f for f in _caps(strict.limits) if f not in _caps(lax.limits)]:
                    yield (
                        f"{', '.join(lifted)} will not apply where the grant for"
                        f" {describe_scope(lax.stack)} does too: revoke or replace that grant"
                    )
        return
    taken = {_find_uid(name) or name for name in other.run_as}
    for name in grant.run_as:
        if (_find_uid(name) or name) in taken:
            yield (
                f"--run-as {name} is also the user of {describe_scope(other.stack)}, so the stacks"
                " can access each other's files: give each stack its own user"
            )


def _caps(limits: Grant.Limits) -> list[str]:
    values = {
        "--private-network": limits.private_network,
        "--max-memory": limits.max_memory_bytes,
        "--max-cpu": limits.max_nano_cpus,
        "--max-replicas": limits.max_replicas,
    }
    return [flag for flag, value in values.items() if value]
