"""Create the state directory of an imported manager: certificates, key file and store.

The files are written to a staging subdirectory and moved into place last, so an interrupted import
is never mistaken for an initialized node.
"""

import asyncio
from typing import Final

from swarmd import api
from swarmd.cli.migration.source_cluster import SourceCluster
from swarmd.errors import CannotBootError, FailedPreconditionError
from swarmd.security import data_key, key_file
from swarmd.state.state_dir import PRIVATE_DIR, StateDir
from swarmd.store import SqliteBackend
from swarmd.store.recovery import install_staged, make_staging
from swarmd.store.snapshot import import_snapshot
from swarmd.system.trees import remove_tree

_IGNORED: Final = ("restoring", "log", "lost+found")


def require_empty(state_dir: StateDir) -> None:
    """Raise FailedPreconditionError unless the directory is missing, empty or has no node.

    The logs and options that `swarmd leave` keeps must not prevent a second import. Neither must
    the log directory that `deploy/install` creates, nor `lost+found` on a separate file system.
    """
    has_left = state_dir.lock.exists() and not state_dir.cluster_state_paths()
    if not has_left and any(path.name not in _IGNORED for path in state_dir.root.glob("*")):
        raise FailedPreconditionError(
            f"{state_dir.root} is not empty: choose an empty directory with --into, or run"
            " `swarmd leave` first"
        )


async def create_state_dir(
    state_dir: StateDir, source: SourceCluster, store: api.StoreSnapshot
) -> None:
    """Write the state directory. On an I/O error, clean up and raise CannotBootError."""
    staging = state_dir.staging
    is_new = not state_dir.root.exists()
    try:
        make_staging(state_dir)
        state_dir.root.chmod(PRIVATE_DIR)
        await asyncio.to_thread(_write_certificates, staging, source)
        keys = await asyncio.to_thread(data_key.ensure_data_keys, staging.node_key)
        backend = SqliteBackend(staging.store, keys.make_cipher(staging.node_key))
        await import_snapshot(backend, store)
        await asyncio.to_thread(install_staged, staging, state_dir)
    except BaseException as error:
        remove_tree(state_dir.root if is_new else staging.root)
        if isinstance(error, OSError):
            raise CannotBootError(f"cannot write to {state_dir.root}: {error.strerror}") from error
        raise


def _write_certificates(staging: StateDir, source: SourceCluster) -> None:
    """Write the manager's certificates, encrypting its key with the source's unlock key, if any."""
    headers = {key_file.KEK_VERSION: source.kek_version}
    key_file.write(staging.node_key, source.certificates.key_pem, headers, source.unlock_key)
    source.certificates.save(staging)
