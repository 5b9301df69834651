"""Read the state directory of a stopped SwarmKit manager, such as /var/lib/docker/swarm.

The directory is neither modified nor locked.
"""

import base64
import contextlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from swarmd.cli.migration.encrypted_records import RecordDecryptor
from swarmd.cli.migration.raft_directory import read_raft_directory
from swarmd.cli.migration.raft_log import corrupt_source_error
from swarmd.cli.migration.source_cluster import SourceCluster, has_docker_workers
from swarmd.errors import CorruptStateError, FailedPreconditionError
from swarmd.security import key_file, unlock_key
from swarmd.security.certificates import BadCertificateError, NodeCertificates
from swarmd.security.encryption import DecryptionError
from swarmd.security.identity import MANAGER
from swarmd.state.state_dir import StateDir

_CURRENT_HEADER: Final = "raft-dek"
_PENDING_HEADER: Final = "raft-dek-pending"


def read_stopped_manager(
    directory: Path, prompt_unlock_key: Callable[[], bytes], *, preview: bool = False
) -> SourceCluster:
    """Read the cluster, calling `prompt_unlock_key` if the manager is locked.

    For a `preview`, the manager may still be running. Raises SwarmError or OSError.
    """
    state_dir = StateDir(directory)
    raft = directory / "raft"
    if not raft.is_dir():
        raise FailedPreconditionError(
            f"{directory} is not the state directory of a SwarmKit manager: it has no raft/"
            " subdirectory (workers have none; Docker uses /var/lib/docker/swarm)"
        )
    if key_file.is_encrypted(state_dir.node_key):
        key_file.unlock(state_dir.node_key, prompt_unlock_key())
    key = unlock_key.get_cached(state_dir.node_key)
    node_key = key_file.read(state_dir.node_key)
    certificates = _read_certificates(state_dir, node_key.pem)
    decryptor = RecordDecryptor(_read_data_keys(state_dir.node_key, node_key.headers, key))
    raft_store = read_raft_directory(raft, decryptor, state_dir.node_key, preview=preview)
    store = raft_store.snapshot()
    return SourceCluster(
        location=f"{directory}, as of entry {raft_store.index}",
        store=store,
        has_engines=has_docker_workers(store),
        certificates=certificates,
        unlock_key=key,
        kek_version=node_key.headers.get(key_file.KEK_VERSION, "0"),
        advertise_address=raft_store.addresses.get(certificates.identity.node_id, ""),
        notes=raft_store.notes,
    )


def _read_data_keys(path: Path, headers: Mapping[str, str], key: bytes) -> list[bytes]:
    """Return the data keys, newest first. They are unencrypted if the key file is unencrypted."""
    decryptor = RecordDecryptor([key] if key else [])
    data_keys = []
    for name in (_PENDING_HEADER, _CURRENT_HEADER):
        if name not in headers:
            continue
        try:
            record = base64.b64decode(headers[name], validate=True)
            data_keys.append(decryptor.decrypt(record, allow_plaintext=not key))
        except (ValueError, DecryptionError) as error:
            raise key_file.corrupt_file_error(path, f"its header {name} cannot be read") from error
    if not data_keys:
        raise FailedPreconditionError(f"{path} is not a manager's key: it has no raft-dek header")
    return data_keys


def _read_certificates(state_dir: StateDir, key_pem: bytes) -> NodeCertificates:
    """Load the certificate that matches the key.

    After an interrupted renewal, that certificate is still in SwarmKit's temporary file.
    """
    root, path = state_dir.root_ca.read_bytes(), state_dir.node_certificate
    reason = ""
    for candidate in (path, path.with_name(f".{path.name}")):
        with contextlib.suppress(FileNotFoundError):
            try:
                certificates = NodeCertificates.from_pem(root, candidate.read_bytes(), key_pem)
            except BadCertificateError as error:
                reason = reason or str(error)
                continue
            if certificates.identity.role != MANAGER:
                role = certificates.identity.role
                raise CorruptStateError(f"{candidate} is not a manager certificate (role: {role})")
            return certificates
    raise corrupt_source_error(str(path), reason or "it is missing")
