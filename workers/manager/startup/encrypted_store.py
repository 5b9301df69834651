"""The local SQLite store, encrypted with the data key from the key file."""

import asyncio

from swarmd.errors import CannotBootError
from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend


async def open_backend(state_dir: StateDir) -> SqliteBackend:
    """Open the backend and complete any interrupted data key rotation.

    Raises LockedError, CorruptStateError or CannotBootError.
    """
    try:
        keys = await asyncio.to_thread(data_key.ensure_data_keys, state_dir.node_key)
    except OSError as error:
        directory = state_dir.node_key.parent
        raise CannotBootError(f"cannot write to {directory}: {error.strerror}") from error
    backend = SqliteBackend(state_dir.store, keys.make_cipher(state_dir.node_key))
    if keys.pending:  # loading re-encrypts the store with the new key
        await backend.load()
        await asyncio.to_thread(data_key.finish_rotation, state_dir.node_key)
    return backend
