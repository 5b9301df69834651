"""The limits of a rollback by a user who is not an admin."""

from dataclasses import replace

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.settings import options
from swarmd.security.identity import UnixAccount
from swarmd.store import ReadTx
from workers.manager.access import ports, privileges, specs
from workers.manager.access.permissions import Permissions, RefusedError, stack_of
from workers.manager.access.scope import Scope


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
    scope = Scope(tx, _permissions(tx, origin, stack), stack, action, spec, spec, is_running=True)
    privileges.check_none_added(scope, current)
    ports.check_ports(replace(scope, stored=kept), spec.endpoint.ports)
    specs.check_volume_users(scope, specs.mount_sources(spec) - specs.mount_sources(kept))
    if _keeps_files(spec):
        _check_files(tx, spec, origin)


def _permissions(tx: ReadTx, origin: api.Service.Origin, stack: str) -> Permissions:
    """Return what the user may restore, in the form of deployer grants.

    An operator's grant names no users or ports, so those of the stack's deployers apply.
    """

    def covers(grant: Grant) -> bool:
        return grant.role == Grant.DEPLOYER and grant.stack in ("", stack)

    grants = list(filter(None, map(tx.grants.get, origin.grant_ids)))
    if not any(map(covers, grants)):
        no_ports = Grant(ports=[Grant.PortRange(first=1, last=0)])
        is_cluster_wide = any(grant.role == Grant.OPERATOR and not grant.stack for grant in grants)
        reach = "" if is_cluster_wide else stack
        grants += [
            Grant(role=Grant.DEPLOYER, stack=reach, run_as=grant.run_as, ports=grant.ports)
            for grant in (no_ports, *filter(covers, tx.grants.find()))
        ]
    permissions = Permissions(UnixAccount(origin.author), ())
    permissions.grants = grants
    return permissions


def _check_files(tx: ReadTx, spec: api.ServiceSpec, origin: api.Service.Origin) -> None:
    """Keep a privileged task from running on files that a deployer may have written."""
    everyone = (
        Permissions(UnixAccount(grant.user, frozenset({grant.group})), [grant])
        for grant in tx.grants.find()
    )
    deployers = [user for user in everyone if user.has(Grant.DEPLOYER, stack_of(spec.annotations))]
    if deployers and not any(specs.is_deployable(tx, user, spec) for user in deployers):
        raise RefusedError(
            f"permission denied: {origin.author} cannot restore a privileged revision of"
            f" {spec.annotations.name}, whose data a deployer may have changed: requires the admin"
            " role"
        )


def _keeps_files(spec: api.ServiceSpec) -> bool:
    mounts = spec.task.container.mounts
    has_volume = any(mount.type == api.Mount.VOLUME and mount.source for mount in mounts)
    return has_volume or bool(options.of_service(spec).data_directory)
