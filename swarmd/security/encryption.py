"""Encrypt records at rest with AES-256-GCM.

    01 | key ID, 4 bytes | nonce, 12 bytes | ciphertext and tag

Each record has a random nonce, which is safe for 2^32 records per key. Associated data, such as an
object's kind, ID and version, prevents one record from being substituted for another. The key ID is
a digest that distinguishes a wrong key from a corrupt record without revealing the key.
"""

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES: Final = 32
_FORMAT_VERSION: Final = b"\x01"
_ID_BYTES: Final = 4
_NONCE_BYTES: Final = 12
_HEADER_BYTES: Final = len(_FORMAT_VERSION) + _ID_BYTES + _NONCE_BYTES


class DecryptionError(Exception):
    """A record cannot be decrypted. `wrong_key` is set if it was encrypted with another key."""

    def __init__(self, reason: str, *, wrong_key: bool = False) -> None:
        super().__init__(reason)
        self.wrong_key = wrong_key


class RecordCipher:
    """A cipher that encrypts with one active key and can also decrypt with `old_keys`.

    `key_path` is the file that contains the keys, for error messages.
    """

    def __init__(self, key: bytes, key_path: Path, old_keys: Sequence[bytes] = ()) -> None:
        self.key_path = key_path
        self._id = _key_id(key)
        self._ciphers = {_key_id(known_key): AESGCM(known_key) for known_key in (*old_keys, key)}
        self._prefix = _FORMAT_VERSION + self._id

    def encrypt(self, data: bytes, associated_data: bytes) -> bytes:
        return self.encrypt_all(((data, associated_data),))[0]

    def encrypt_all(self, records: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
        """Encrypt (data, associated data) pairs. This is faster than encrypting them singly."""
        nonces = os.urandom(_NONCE_BYTES * len(records))
        prefix, encrypt = self._prefix, self._ciphers[self._id].encrypt
        encrypted = []
        for index, (data, associated_data) in enumerate(records):
            nonce = nonces[index * _NONCE_BYTES : (index + 1) * _NONCE_BYTES]
            encrypted.append(b"".join((prefix, nonce, encrypt(nonce, data, associated_data))))
        return encrypted

    def decrypt(self, record: bytes, associated_data: bytes) -> bytes:
        """Authenticate and decrypt a record, or raise DecryptionError."""
        if len(record) < _HEADER_BYTES or not record.startswith(_FORMAT_VERSION):
            raise DecryptionError("unknown encryption format")
        cipher = self._ciphers.get(record[1 : 1 + _ID_BYTES])
        if cipher is None:
            raise DecryptionError("it was encrypted with another data key", wrong_key=True)
        nonce = record[_HEADER_BYTES - _NONCE_BYTES : _HEADER_BYTES]
        try:
            return cipher.decrypt(nonce, record[_HEADER_BYTES:], associated_data)
        except InvalidTag as error:
            raise DecryptionError("it was tampered with or belongs to another object") from error

    def is_current(self, record: bytes) -> bool:
        """Return whether the record was encrypted with the active key."""
        return record.startswith(self._prefix)

    def is_active_key(self, key_id: str) -> bool:
        return self._id == bytes.fromhex(key_id)

    def activate_key(self, key_id: str) -> None:
        """Encrypt with this key from now on. Raises KeyError if it is unknown."""
        raw_id = bytes.fromhex(key_id)
        if raw_id not in self._ciphers:
            raise KeyError(key_id)
        self._id, self._prefix = raw_id, _FORMAT_VERSION + raw_id


def key_id(key: bytes) -> str:
    """Return an identifier that does not reveal the key."""
    return _key_id(key).hex()


def _key_id(key: bytes) -> bytes:
    assert len(key) == KEY_BYTES
    return hashlib.sha256(b"swarmd data key" + key).digest()[:_ID_BYTES]
