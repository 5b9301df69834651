"""The data key that encrypts the store, kept in the node key's PEM headers as in SwarmKit.

    raft-dek            the current key, as a base64-encoded MaybeEncryptedRecord
    raft-dek-pending    the next key, present while the store is being re-encrypted
    kek-version         the version of the cluster object whose unlock key encrypts the file

Without an unlock key, the records are unencrypted and the file is as sensitive as the store. With
an unlock key, they are encrypted with Fernet, one of the two algorithms that SwarmKit reads.

A data key that was ever on disk unencrypted cannot protect a locked manager, so enabling autolock
rotates it. If several managers share the store, the leader rotates the key and records its progress
in etcd (see swarmd.store.etcd.key_record).
"""

import base64
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from cryptography.fernet import Fernet, InvalidToken
from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.security import key_file, unlock_key
from swarmd.security.certificates import new_request
from swarmd.security.encryption import KEY_BYTES, RecordCipher
from swarmd.security.key_file import KEK_VERSION

_CURRENT_HEADER: Final = "raft-dek"
_PENDING_HEADER: Final = "raft-dek-pending"
_Algorithm = api.MaybeEncryptedRecord.Algorithm


@dataclass(frozen=True, slots=True)
class DataKeys:
    """The current data key and, during a rotation, the pending one."""

    current: bytes
    pending: bytes = b""

    @property
    def all(self) -> tuple[bytes, ...]:
        """All keys, oldest first."""
        return (self.current, self.pending) if self.pending else (self.current,)

    def make_cipher(self, key_path: Path) -> RecordCipher:
        """Return a cipher that encrypts with the newest key and decrypts with either."""
        return RecordCipher(
            self.pending or self.current, key_path, [self.current] if self.pending else []
        )


def ensure_data_keys(path: Path) -> DataKeys:
    """Return the data keys, creating the key file and a data key if necessary.

    Raises LockedError, CorruptStateError or OSError.
    """
    with key_file.exclusive_lock(path):
        node_key = key_file.read(path) if path.exists() else key_file.KeyFile(new_request()[1], {})
        if _CURRENT_HEADER in node_key.headers:
            return _parse_headers(path, node_key.headers)
        keys = DataKeys(os.urandom(KEY_BYTES))
        _write(path, node_key, keys)
        return keys


def read_data_keys(path: Path) -> DataKeys | None:
    """Return the data keys, or None if the file has none."""
    node_key = key_file.read(path)
    return _parse_headers(path, node_key.headers) if _CURRENT_HEADER in node_key.headers else None


def replace_keys(path: Path, keys: Sequence[bytes]) -> DataKeys:
    """Replace the file's data keys with those that the managers share, oldest first.

    Raises like `ensure_data_keys`.
    """
    assert [KEY_BYTES] * len(keys) == [len(key) for key in keys]
    new_keys = DataKeys(*keys)
    with key_file.exclusive_lock(path):
        _write(path, key_file.read(path), new_keys)
    return new_keys


def finish_rotation(path: Path) -> None:
    """Make the pending key current, after the store has been re-encrypted with it."""
    with key_file.exclusive_lock(path):
        node_key = key_file.read(path)
        keys = _parse_headers(path, node_key.headers)
        if keys.pending:
            _write(path, node_key, DataKeys(keys.pending))


def discard(path: Path) -> None:
    """Remove the data keys and decrypt the file, for a manager that becomes a worker.

    Raises like `ensure_data_keys`.
    """
    with key_file.exclusive_lock(path):
        node_key = key_file.read(path)
        headers = {
            k: v for k, v in node_key.headers.items() if k not in {_CURRENT_HEADER, _PENDING_HEADER}
        }
        key_file.write(path, node_key.pem, {**headers, **key_file.DEFAULT_HEADERS})


def set_unlock_key(path: Path, key: bytes, version: int, *, rotate: bool = True) -> DataKeys:
    """Encrypt the file with an unlock key, or decrypt it if `key` is empty.

    `version` is the version of the cluster object. Nothing changes if the file already uses this
    key or is at least that recent. If `rotate` is set, a previously unencrypted file also gets a
    pending data key. Raises LockedError, CorruptStateError or OSError.
    """
    with key_file.exclusive_lock(path):
        node_key = key_file.read(path)
        keys, previous_key = _parse_headers(path, node_key.headers), key_file.get_unlock_key(path)
        if key == previous_key or kek_version(node_key) >= version:
            return keys
        if rotate and not previous_key and not keys.pending:
            keys = replace(keys, pending=os.urandom(KEY_BYTES))
        headers = {**node_key.headers, KEK_VERSION: str(version)}
        _write(path, key_file.KeyFile(node_key.pem, headers), keys, key)
        return keys


def kek_version(node_key: key_file.KeyFile) -> int:
    version = node_key.headers.get(KEK_VERSION, "0")
    return int(version) if version.isdecimal() else 0


def _write(
    path: Path, node_key: key_file.KeyFile, keys: DataKeys, key: bytes | None = None
) -> None:
    """Write the data keys, encrypted with `key` or, by default, the current unlock key."""
    kek = key_file.get_unlock_key(path) if key is None else key
    headers = {
        **key_file.DEFAULT_HEADERS,
        **node_key.headers,
        _CURRENT_HEADER: _encode_header(keys.current, kek),
    }
    headers.pop(_PENDING_HEADER, None)
    if keys.pending:
        headers[_PENDING_HEADER] = _encode_header(keys.pending, kek)
    key_file.write(path, node_key.pem, headers, kek)


def _parse_headers(path: Path, headers: key_file.Headers) -> DataKeys:
    keys = [
        _decode_header(path, name, headers[name]) if name in headers else b""
        for name in (_CURRENT_HEADER, _PENDING_HEADER)
    ]
    return DataKeys(*keys)


def _encode_header(data_key: bytes, key: bytes) -> str:
    record = api.MaybeEncryptedRecord(data=data_key)
    if key:
        record.algorithm = _Algorithm.FERNET_AES_128_CBC
        record.data = _fernet(key).encrypt(data_key)
    return base64.b64encode(record.SerializeToString()).decode()


def _decode_header(path: Path, name: str, text: str) -> bytes:
    try:
        record = api.MaybeEncryptedRecord.FromString(base64.b64decode(text, validate=True))
        data_key = _decrypt_record(record, unlock_key.get_cached(path))
    except (ValueError, DecodeError, InvalidToken) as error:
        raise key_file.corrupt_file_error(path, f"its header {name} cannot be read") from error
    if len(data_key) != KEY_BYTES:
        raise key_file.corrupt_file_error(path, f"its header {name} holds no data key")
    return data_key


def _decrypt_record(record: api.MaybeEncryptedRecord, key: bytes) -> bytes:
    if record.algorithm == _Algorithm.NONE:
        return record.data
    if record.algorithm == _Algorithm.FERNET_AES_128_CBC and key:
        return _fernet(key).decrypt(record.data)
    raise ValueError(f"unsupported encryption algorithm {record.algorithm}")


def _fernet(key: bytes) -> Fernet:
    return Fernet(base64.urlsafe_b64encode(key))
