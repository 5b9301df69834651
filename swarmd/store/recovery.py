"""Restore a backup into the state directory of a single manager.

1. Read the whole backup and adapt it with `take_over`.
2. Write the store and certificates to STATE_DIR/restoring.
3. Move any existing state aside, if the user asked to replace it.
4. Move the certificates into place, then the store.

Existing state is untouched until step 3. A crash during step 4 can leave certificates without a
store. The manager then refuses to start, and the restore must be repeated.
"""

import shutil
import time
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import BinaryIO, NamedTuple

from swarmd.api import times
from swarmd.api.protos.backup_pb2 import BackupInfo
from swarmd.errors import CannotBootError, SwarmError, UnavailableError
from swarmd.ids import new_id
from swarmd.security import data_key
from swarmd.security.backup_format import BackupHeader, read_parts
from swarmd.security.certificates import BadCertificateError, NodeCertificates
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.root_ca import issue_node_certificates
from swarmd.state.state_dir import PRIVATE_DIR, StateDir, fsync_path
from swarmd.store.backend import Snapshot
from swarmd.store.backup import unpack
from swarmd.store.sqlite import SqliteBackend
from swarmd.store.takeover import Takeover, take_over


class RestorePlan(NamedTuple):
    """A decoded backup and the state to create from it."""

    info: BackupInfo
    original: Snapshot
    takeover: Takeover
    certificates: NodeCertificates
    """This host's new certificates, issued by the cluster's root CA."""


def read_backup(
    file: BinaryIO, header: BackupHeader, secret: bytes, now: float, rng: Random
) -> RestorePlan:
    """Read and verify the backup that follows the header.

    Raises PermissionDeniedError for a wrong secret, CorruptStateError or CannotBootError for an
    unusable file, or OSError.
    """
    contents = unpack(read_parts(file, header, secret), header.location)
    original = Snapshot(contents.info.version, contents.rows)
    takeover = take_over(original, new_id(rng), now, header.location)
    return RestorePlan(
        contents.info, original, takeover, _issue_certificates(takeover, header.location, now)
    )


async def stage(plan: RestorePlan, state_dir: StateDir) -> StateDir:
    """Write the new state to a staging subdirectory and return it. Raises UnavailableError."""
    staging = StateDir(state_dir.root / "restoring")
    try:
        shutil.rmtree(staging.root, ignore_errors=True)  # left by an interrupted restore
        for path in (staging.store.parent, staging.root_ca.parent):
            path.mkdir(mode=PRIVATE_DIR, parents=True)
        await _write_store(plan.takeover.store, staging)
        plan.certificates.save(staging)
    except BaseException as error:
        shutil.rmtree(staging.root, ignore_errors=True)
        if isinstance(error, OSError | SwarmError):
            reason = error.strerror if isinstance(error, OSError) else error
            raise UnavailableError(f"nothing in {state_dir.root} was changed: {reason}") from error
        raise
    return staging


def install_staged(staging: StateDir, state_dir: StateDir) -> Path | None:
    """Move staged files into the state directory.

    Return the directory to which any existing state was moved. Raises OSError.
    """
    existing = state_dir.cluster_state_paths()
    archive = _move_aside(existing, state_dir) if existing else None
    for path in (staging.root_ca.parent, staging.store.parent):
        target = state_dir.root / path.name
        if target.is_dir():
            target.rmdir()  # it is empty
        path.rename(target)
    staging.root.rmdir()
    fsync_path(state_dir.root)
    return archive


async def _write_store(snapshot: Snapshot, staging: StateDir) -> None:
    keys = data_key.ensure_data_keys(staging.node_key)
    backend = SqliteBackend(staging.store, keys.make_cipher(staging.node_key))
    try:
        await backend.load()
        await backend.commit(snapshot.version, snapshot.rows)
    finally:
        await backend.close()


def _issue_certificates(takeover: Takeover, location: str, now: float) -> NodeCertificates:
    cluster = takeover.cluster
    identity = Identity(takeover.node.id, MANAGER, cluster.id)
    expiry = times.seconds(cluster.spec.ca_config.node_cert_expiry)
    try:
        return issue_node_certificates(cluster.root_ca, identity, expiry, now)
    except BadCertificateError as error:
        raise CannotBootError(
            f"cannot issue a manager certificate: {location} has no usable root CA key ({error});"
            " this happens if the cluster uses only an external CA"
        ) from error


def _move_aside(paths: Iterable[Path], state_dir: StateDir) -> Path:
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    archive = state_dir.root / f"before-restore-{stamp}"
    archive.mkdir(mode=PRIVATE_DIR)
    for path in paths:
        path.rename(archive / path.name)
    fsync_path(archive)
    return archive
