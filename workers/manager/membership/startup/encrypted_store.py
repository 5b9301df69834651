"""The local SQLite store, encrypted with the data key from the key file."""

import asyncio

from swarmd.errors import CannotBootError
from swarmd.security import data_key
from swarmd.security.key_file import corrupt_file_error
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend
from workers.manager.membership.startup.bootstrap import store_lost_error


async def open_backend(state_dir: StateDir) -> SqliteBackend:
    """Open the backend and complete any interrupted data key rotation.

    Raises LockedError, CorruptStateError or CannotBootError.
    """
    await asyncio.to_thread(_check_files, state_dir)
    try:
        keys = await asyncio.to_thread(data_key.ensure_data_keys, state_dir.node_key)
    except OSError as error:
        directory = state_dir.node_key.parent
        raise CannotBootError(f"cannot write to {directory}: {error.strerror}") from error
    volatile = state_dir.volatile
    scratch = None if volatile == state_dir else volatile.root
    backend = SqliteBackend(state_dir.store, keys.make_cipher(state_dir.node_key), scratch)
    if keys.pending:  # loading re-encrypts the store with the new key
        await backend.load()
        await asyncio.to_thread(data_key.finish_rotation, state_dir.node_key)
    return backend


def _check_files(state_dir: StateDir) -> None:
    """Refuse to create a store or a key in place of one that was lost."""
    if not state_dir.store.exists():
        for path in (state_dir.root_ca, state_dir.node_certificate, state_dir.remotes):
            if path.exists():
                raise store_lost_error(state_dir, path)
    elif not state_dir.node_key.exists():
        reason = f"it is missing, but it holds the key of {state_dir.store}"
        raise corrupt_file_error(state_dir.node_key, reason)
