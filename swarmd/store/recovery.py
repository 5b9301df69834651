"""Restore a backup into the state directory of a single manager.

1. Read the objects in the backup and adapt them with `take_over`.
2. Write the store, the certificates and any uploads to STATE_DIR/restoring.
3. Move the uploads into place, and any existing state aside if the user asked to replace it.
4. Move the store into place, then the certificates.

Existing state is untouched until step 3, which moves its certificates first. A node refuses to
start while it has a staging directory but no certificates, so a crash never creates a new cluster.
"""

import shutil
import time
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import BinaryIO, NamedTuple

from swarmd.api import times
from swarmd.api.protos.backup_pb2 import BackupInfo, UploadChunk
from swarmd.common.ids import new_id
from swarmd.errors import CannotBootError, CorruptStateError, SwarmError, UnavailableError
from swarmd.security import data_key
from swarmd.security.backup_format import BackupHeader, read_parts
from swarmd.security.certificates import BadCertificateError, NodeCertificates
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.root_ca import issue_node_certificates
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import PRIVATE_DIR, StateDir, fsync_path, make_directory, make_private
from swarmd.store.backend import Snapshot
from swarmd.store.backup import unpack
from swarmd.store.backup_uploads import write_uploads
from swarmd.store.sqlite import SqliteBackend
from swarmd.store.takeover import Host, Takeover, take_over
from swarmd.system.trees import remove_tree


class RestorePlan(NamedTuple):
    """A decoded backup and the state to create from it."""

    info: BackupInfo
    original: Snapshot
    takeover: Takeover
    certificates: NodeCertificates
    """This host's new certificates, issued by the cluster's root CA."""
    uploads: Iterable[UploadChunk] = ()
    """The rest of the file. It can be read once, and raises CorruptStateError if it is damaged."""


def read_backup(
    file: BinaryIO, header: BackupHeader, secret: bytes, now: float, rng: Random, *, host: Host
) -> RestorePlan:
    """Read and verify the objects that follow the header.

    Raises PermissionDeniedError for a wrong secret, CorruptStateError or CannotBootError for an
    unusable file, or OSError.
    """
    contents = unpack(read_parts(file, header, secret), header.location)
    original = Snapshot(contents.info.version, contents.rows)
    takeover = take_over(original, new_id(rng), now, header.location, host)
    certificates = _issue_certificates(takeover, header.location, now)
    return RestorePlan(contents.info, original, takeover, certificates, contents.uploads)


def make_staging(state_dir: StateDir) -> None:
    """Create an empty staging directory. Raises OSError."""
    staging = state_dir.staging
    make_private(state_dir.root)
    for path in list(staging.root.glob("*")):  # left by an interrupted attempt
        remove_tree(path)
    for path in (staging.store.parent, staging.root_ca.parent):
        make_directory(path)


async def stage(plan: RestorePlan, state_dir: StateDir) -> StateDir:
    """Write the new state to a staging subdirectory and return it.

    Raises UnavailableError, or CorruptStateError if the rest of the backup is damaged.
    """
    staging = state_dir.staging
    try:
        make_staging(state_dir)
        await _write_store(plan.takeover.store, staging)
        plan.certificates.save(staging)
        write_uploads(plan.uploads, ArtifactDirs(staging).uploads)
    except BaseException as error:
        remove_tree(staging.root)
        if isinstance(error, OSError | SwarmError) and not isinstance(error, CorruptStateError):
            reason = error.strerror if isinstance(error, OSError) else error
            raise UnavailableError(f"nothing in {state_dir.root} was changed: {reason}") from error
        raise
    return staging


def install_staged(staging: StateDir, state_dir: StateDir) -> Path | None:
    """Move staged files into the state directory.

    Return the directory to which any existing state was moved. Raises OSError.
    """
    _install_uploads(ArtifactDirs(staging).uploads, ArtifactDirs(state_dir).uploads)
    existing = state_dir.cluster_state_paths()
    archive = _move_aside(existing, state_dir) if existing else None
    for path in (staging.store.parent, staging.root_ca.parent):
        target = state_dir.root / path.name
        if target.is_dir():
            target.rmdir()  # it is empty
        path.rename(target)
    staging.root.rmdir()
    fsync_path(state_dir.root)
    return archive


def _install_uploads(staged: Path, directory: Path) -> None:
    """Add the staged uploads to any existing ones, which the restored cluster may also need."""
    if staged.exists():
        make_directory(directory)
        for path in list(staged.iterdir()):
            shutil.move(path, directory / path.name)  # the directory may be on its own disk
        fsync_path(directory)
        shutil.rmtree(staged.parent)  # noqa: TID251 - the node's own files; errors must be raised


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
