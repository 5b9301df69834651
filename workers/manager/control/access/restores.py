"""The limits of a rollback by a user who is not an admin."""

from dataclasses import replace
from functools import partial
from pathlib import PurePosixPath

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.rules.grants import select
from swarmd.rules.replicas import traits
from swarmd.security.identity import UnixAccount
from swarmd.store import ReadTx
from workers.manager.control.access import limits, ports, privileges, replicas, rules, specs
from workers.manager.control.access.permissions import Permissions, check_all, stack_of
from workers.manager.control.access.scope import Scope


def check(
    tx: ReadTx, spec: api.ServiceSpec, current: api.ServiceSpec | None, origin: api.Service.Origin
) -> None:
    """Raise RefusedError if only an admin may restore the spec in place of the current one.

    This runs in the transaction, because the revision is chosen there, even after the call.
    """
    if not origin.limited:
        return
    stack, kept = stack_of(spec.annotations), current or api.ServiceSpec()
    action = f"restore a privileged revision of {spec.annotations.name}"
    own = Permissions(UnixAccount(origin.author), ())
    own.grants = list(filter(None, map(tx.grants.get, origin.grant_ids)))
    scope = Scope(tx, _as_deployer(tx, own, stack), stack, action, spec, spec, is_running=True)
    volumes = specs.mount_sources(spec) - specs.mount_sources(kept)
    data = set(rules.data_names(tx, spec)).difference(rules.data_names(tx, kept))
    check_all(
        partial(specs.check_data_users, scope, data),
        partial(privileges.check_none_added, scope, current),
        partial(limits.check, scope, current),
        partial(ports.check_ports, replace(scope, stored=kept), spec.endpoint.ports),
        partial(rules.check_domains, replace(scope, stored=kept)),
        partial(specs.check_volume_users, scope, volumes),
        partial(replicas.check, tx, own, [spec]),
    )
    _check_files(tx, spec, own)


def _as_deployer(tx: ReadTx, own: Permissions, stack: str) -> Permissions:
    """Return what the user may restore, in the form of deployer grants.

    An operator's grant names no users, ports or limits, so those of the stack's deployers apply.
    """
    if own.has(Grant.DEPLOYER, stack):
        return own
    no_ports = Grant(ports=[Grant.PortRange(first=1, last=0)])
    reach = "" if own.has(Grant.OPERATOR, "") else stack
    result = Permissions(UnixAccount(own.user), ())
    result.grants = own.grants + [
        Grant(
            role=Grant.DEPLOYER,
            stack=reach,
            run_as=item.run_as,
            ports=item.ports,
            limits=item.limits,
        )
        for item in select(tx.grants.find(), Grant.DEPLOYER, stack) or [no_ports]
    ]
    return result


def _check_files(tx: ReadTx, spec: api.ServiceSpec, caller: Permissions) -> None:
    """Keep a privileged task from running on files that a deployer may have written."""
    everyone = (
        Permissions(UnixAccount(grant.user, frozenset({grant.group})), [grant])
        for grant in tx.grants.find()
    )
    deployers = [user for user in everyone if user.has(Grant.DEPLOYER, stack_of(spec.annotations))]
    own = traits.of_spec(spec)
    is_exposed = any(_can_write(grant, own) for user in deployers for grant in user.grants)
    if is_exposed and not any(specs.is_deployable(tx, user, spec) for user in deployers):
        action = f"restore a privileged revision of {spec.annotations.name}"
        raise caller.refuse(action, "the admin role", ", whose data a deployer may have changed")


def _can_write(grant: Grant, own: traits.Traits) -> bool:
    """Return whether a deployer's tasks can use some of the replica's data."""
    return own.has(traits.Trait.DATA_DIRECTORY | traits.Trait.NAMED_VOLUME) or any(
        path.is_relative_to(granted) or granted.is_relative_to(path)
        for path in map(PurePosixPath, own.local_data)
        for granted in map(PurePosixPath, grant.limits.writable_paths)
    )
