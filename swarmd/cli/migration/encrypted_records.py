"""Decrypt SwarmKit's MaybeEncryptedRecord.

SwarmKit uses NaCl secretbox (XSalsa20-Poly1305), or Fernet in FIPS mode.
"""

import base64
from collections.abc import Sequence
from typing import Final

from cryptography.fernet import Fernet, InvalidToken
from google.protobuf.message import DecodeError
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from swarmd import api
from swarmd.security.encryption import KEY_BYTES, DecryptionError

_Algorithm: Final = api.MaybeEncryptedRecord.Algorithm


class RecordDecryptor:
    """A decryptor that tries each of several keys."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        valid_keys = [key for key in keys if len(key) == KEY_BYTES]
        self._boxes = [SecretBox(key) for key in valid_keys]
        self._fernets = [Fernet(base64.urlsafe_b64encode(key)) for key in valid_keys]

    def decrypt(self, data: bytes, *, allow_plaintext: bool = False) -> bytes:
        """Return the plaintext of a serialized record, or raise DecryptionError."""
        try:
            record = api.MaybeEncryptedRecord.FromString(data)
        except DecodeError as error:
            raise DecryptionError("not a SwarmKit encrypted record") from error
        if record.algorithm == _Algorithm.NONE and allow_plaintext:
            return record.data
        if record.algorithm == _Algorithm.SECRETBOX_SALSA20_POLY1305:
            return self._decrypt_secretbox(record)
        if record.algorithm == _Algorithm.FERNET_AES_128_CBC:
            return self._decrypt_fernet(record)
        raise DecryptionError(f"unknown encryption algorithm {record.algorithm}")

    def _decrypt_secretbox(self, record: api.MaybeEncryptedRecord) -> bytes:
        for box in self._boxes:
            try:
                return box.decrypt(record.data, record.nonce)
            except (CryptoError, ValueError):
                continue
        raise DecryptionError("wrong key, or the record was tampered with", wrong_key=True)

    def _decrypt_fernet(self, record: api.MaybeEncryptedRecord) -> bytes:
        for fernet in self._fernets:
            try:
                return fernet.decrypt(record.data)
            except InvalidToken:
                continue
        raise DecryptionError("wrong key, or the record was tampered with", wrong_key=True)
