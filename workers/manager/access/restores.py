"""Keep a rollback from running a privileged task on files that a deployer may have written."""

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.settings import options
from swarmd.security.identity import UnixAccount
from swarmd.store import ReadTx
from workers.manager.access import specs
from workers.manager.access.permissions import Permissions, RefusedError, stack_of


def check(tx: ReadTx, spec: api.ServiceSpec, origin: api.Service.Origin) -> None:
    """Raise RefusedError if only an admin may restore the spec.

    This runs in the transaction, because the revision is chosen there, even after the call.
    """
    if not origin.limited or not _keeps_files(spec):
        return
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
