"""A backup becomes the state directory of a manager that goes on alone with its cluster.

    read the file whole ─▶ decide (takeover.py) ─▶ make everything in STATE_DIR/restoring
        ─▶ move aside what is there, if that was asked for ─▶ certificates, then store, into place

Until all of it is made, nothing that was there is touched. A crash between the last two steps
leaves certificates without a store: a manager refuses to start on these, and restoring again helps.
"""

import os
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
from swarmd.state.state_dir import PRIVATE_DIR, StateDir
from swarmd.store.backend import Snapshot
from swarmd.store.backup import unpack
from swarmd.store.sqlite import SqliteBackend
from swarmd.store.takeover import Takeover, take_over


class RestorePlan(NamedTuple):
    """A backup that was read, and what becomes of it."""

    info: BackupInfo
    original: Snapshot
    takeover: Takeover
    certificates: NodeCertificates
    """This host's, of the cluster's own root."""


def read_backup(
    file: BinaryIO, head: BackupHeader, secret: bytes, now: float, random: Random
) -> RestorePlan:
    """The backup behind that head, all of it sound.

    Raises PermissionDeniedError for a wrong passphrase, CorruptStateError or CannotBootError for a
    file that cannot be used; may raise OSError too.
    """
    unpacked = unpack(read_parts(file, head, secret), head.location)
    before = Snapshot(unpacked.info.version, unpacked.rows)
    takeover = take_over(before, new_id(random), now, head.location)
    return RestorePlan(unpacked.info, before, takeover, _certified(takeover, head.location, now))


async def stage(restored: RestorePlan, place: StateDir) -> StateDir:
    """Make store, key and certificates, in a directory within that one; raises UnavailableError."""
    made = StateDir(place.root / "restoring")
    try:
        shutil.rmtree(made.root, ignore_errors=True)  # of one that was cut short
        for path in (made.store.parent, made.root_ca.parent):
            path.mkdir(mode=PRIVATE_DIR, parents=True)
        await _make_store(restored.takeover.store, made)
        restored.certificates.save(made)
    except BaseException as error:
        shutil.rmtree(made.root, ignore_errors=True)
        if isinstance(error, OSError | SwarmError):
            reason = error.strerror if isinstance(error, OSError) else error
            raise UnavailableError(f"nothing in {place.root} was changed: {reason}") from error
        raise
    return made


def install_staged(made: StateDir, place: StateDir) -> Path | None:
    """Move it into the state directory; returns where the old files went. Raises OSError."""
    there = place.cluster_state_paths()
    aside = _move_aside(there, place) if there else None
    for path in (made.root_ca.parent, made.store.parent):
        target = place.root / path.name
        if target.is_dir():
            target.rmdir()  # an empty one
        path.rename(target)
    made.root.rmdir()
    _sync(place.root)
    return aside


async def _make_store(loaded: Snapshot, made: StateDir) -> None:
    keys = data_key.ensure_data_keys(made.node_key)
    backend = SqliteBackend(made.store, keys.make_cipher(made.node_key))
    try:
        await backend.load()
        await backend.commit(loaded.version, loaded.rows)
    finally:
        await backend.close()


def _certified(takeover: Takeover, place: str, now: float) -> NodeCertificates:
    cluster = takeover.cluster
    identity = Identity(takeover.node.id, MANAGER, cluster.id)
    expiry = times.seconds(cluster.spec.ca_config.node_cert_expiry)
    try:
        return issue_node_certificates(cluster.root_ca, identity, expiry, now)
    except BadCertificateError as error:
        raise CannotBootError(
            f"{place} has no usable key of the cluster's root CA ({error}), as where an external CA"
            " alone signs: without it no manager can be certified"
        ) from error


def _move_aside(paths: Iterable[Path], place: StateDir) -> Path:
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    aside = place.root / f"before-restore-{stamp}"
    aside.mkdir(mode=PRIVATE_DIR)
    for path in paths:
        path.rename(aside / path.name)
    _sync(aside)
    return aside


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
