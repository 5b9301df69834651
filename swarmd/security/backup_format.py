"""The encrypted backup file format: a header followed by separately encrypted parts.

    header:  "swarmd backup\\n" | format | kind | log2 N | salt, 16 bytes | MAC, 16 bytes
    part:    length, 4 bytes, big-endian | AES-256-GCM of the zlib-compressed data

The kind identifies the secret. A passphrase (01) is normalized to NFC, encoded as UTF-8 and
stretched to 32 bytes with scrypt (N from the header, r = 8, p = 1). A recovery key (02) is already
32 bytes, and N is unused. HKDF-SHA256 with the salt and the info "swarmd backup parts and proof"
expands the secret to 64 bytes: the encryption key, then the MAC key.

The MAC is the first 16 bytes of the HMAC-SHA256 of the preceding header bytes. It distinguishes a
wrong passphrase from corruption, and ensures that no file decrypts with two different passphrases.

A part's nonce is its zero-based index (11 bytes), followed by 01 for the last part or 00 otherwise.
Its associated data is the header without the MAC. Truncated, missing, reordered and modified parts
are therefore all detected. Each file has a new salt, so a nonce is never reused with the same key.

Each part is a swarmd.v1.BackupPart. The first describes the backup; the others contain objects.
Format 02 may continue with uploads. Other backups have format 01, which all releases read.
"""

import hmac
import os
import unicodedata
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import BinaryIO, Final, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from swarmd.errors import CannotBootError, CorruptStateError, PermissionDeniedError

_MAGIC: Final = b"swarmd backup\n"
BASE_FORMAT: Final = 1
UPLOADS_FORMAT: Final = 2
_SALT_BYTES: Final = 16
_MAC_BYTES: Final = 16
_LENGTH_BYTES: Final = 4
_COUNT_BYTES: Final = 11
_KEY_BYTES: Final = 32
_LOG_N: Final = 17  # 128 MiB and half a second
_MAX_LOG_N: Final = 20  # limits the memory needed to read a file to 1 GiB
_MAX_PART_BYTES: Final = 64 << 20
_COMPRESSION_LEVEL: Final = 1  # compresses about 6:1 at disk speed


class SecretKind(IntEnum):
    """The kind of secret that decrypts a backup."""

    PASSPHRASE = 1
    RECOVERY_KEY = 2


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """The header of a backup file. `location` is the file name, for error messages."""

    kind: SecretKind
    log_n: int
    salt: bytes
    mac: bytes = b""
    location: str = ""
    version: int = BASE_FORMAT

    @classmethod
    def generate(cls, kind: SecretKind, version: int = BASE_FORMAT) -> Self:
        log_n = _LOG_N if kind is SecretKind.PASSPHRASE else 0
        return cls(kind, log_n, os.urandom(_SALT_BYTES), version=version)

    @classmethod
    def read(cls, file: BinaryIO, location: str) -> Self:
        """Read and validate a header.

        Raises CorruptStateError if it is invalid, CannotBootError if its format is too new, or
        OSError.
        """
        magic = file.read(len(_MAGIC))
        rest = file.read(3 + _SALT_BYTES + _MAC_BYTES)
        if magic != _MAGIC:
            raise CorruptStateError(f"{location} is not a swarmd backup")
        if rest and rest[0] > UPLOADS_FORMAT:
            raise CannotBootError(
                f"{location} was written by a newer swarmd (format {rest[0]}; this version "
                f"supports up to {UPLOADS_FORMAT}): upgrade swarmd"
            )
        try:
            version, kind, log_n = rest[0], SecretKind(rest[1]), rest[2]
        except (IndexError, ValueError) as error:
            raise corrupt_backup_error(location, "invalid header") from error
        if version < BASE_FORMAT or log_n > _MAX_LOG_N or len(rest) != 3 + _SALT_BYTES + _MAC_BYTES:
            raise corrupt_backup_error(location, "invalid header")
        return cls(kind, log_n, rest[3:-_MAC_BYTES], rest[-_MAC_BYTES:], location, version)

    @property
    def associated_data(self) -> bytes:
        """The header bytes that the MAC and every part authenticate."""
        return _MAGIC + bytes([self.version, self.kind, self.log_n]) + self.salt

    def derive_keys(self, secret: bytes) -> tuple[AESGCM, bytes]:
        """Return the part cipher and the header MAC. This is slow for a passphrase."""
        if self.kind is SecretKind.PASSPHRASE:
            secret = Scrypt(self.salt, _KEY_BYTES, 1 << self.log_n, 8, 1).derive(secret)
        info = b"swarmd backup parts and proof"
        key_material = HKDF(hashes.SHA256(), 2 * _KEY_BYTES, self.salt, info).derive(secret)
        mac = hmac.digest(key_material[_KEY_BYTES:], self.associated_data, "sha256")[:_MAC_BYTES]
        return AESGCM(key_material[:_KEY_BYTES]), mac


def encode_passphrase(text: str) -> bytes:
    """Encode a passphrase so that equivalent Unicode spellings give the same bytes."""
    return unicodedata.normalize("NFC", text).encode()


class PartWriter:
    """A writer for one backup file. The file is invalid until its last part is written."""

    def __init__(
        self, file: BinaryIO, kind: SecretKind, secret: bytes, version: int = BASE_FORMAT
    ) -> None:
        header = BackupHeader.generate(kind, version)
        self._cipher, mac = header.derive_keys(secret)
        self._associated_data = header.associated_data
        self._file = file
        self._count = 0
        self.size = file.write(header.associated_data + mac)
        """The number of bytes written so far."""

    def write(self, part: bytes, *, last: bool) -> None:
        """Compress, encrypt and write one part. Raises OSError."""
        compressed = zlib.compress(part, _COMPRESSION_LEVEL)
        ciphertext = self._cipher.encrypt(
            _nonce(self._count, last=last), compressed, self._associated_data
        )
        self._count += 1
        self.size += self._file.write(len(ciphertext).to_bytes(_LENGTH_BYTES, "big") + ciphertext)


def read_parts(file: BinaryIO, header: BackupHeader, secret: bytes) -> Iterator[bytes]:
    """Yield the parts that follow the header, authenticating each one first.

    Raises PermissionDeniedError for a wrong secret, CorruptStateError for a corrupt file, or
    OSError.
    """
    cipher, mac = header.derive_keys(secret)
    if not hmac.compare_digest(mac, header.mac):
        name = "passphrase" if header.kind is SecretKind.PASSPHRASE else "recovery key"
        raise PermissionDeniedError(f"wrong {name} for {header.location}")
    count, ciphertext = 0, _read_part(file, header.location, 0)
    while ciphertext:
        next_part = _read_part(file, header.location, count + 1)
        nonce = _nonce(count, last=not next_part)
        try:
            compressed = cipher.decrypt(nonce, ciphertext, header.associated_data)
        except InvalidTag as error:
            truncated = not next_part and _can_decrypt(
                cipher, _nonce(count, last=False), ciphertext, header
            )
            reason = "it is truncated" if truncated else f"part {count + 1} was changed"
            raise corrupt_backup_error(header.location, reason) from error
        yield zlib.decompress(compressed)
        count, ciphertext = count + 1, next_part
    if not count:
        raise corrupt_backup_error(header.location, "it is truncated")


def corrupt_backup_error(location: str, reason: str) -> CorruptStateError:
    return CorruptStateError(f"{location} is damaged ({reason}): use another copy of it")


def _read_part(file: BinaryIO, location: str, number: int) -> bytes:
    """Read the next encrypted part, or return empty bytes at the end of the file."""
    prefix = file.read(_LENGTH_BYTES)
    if not prefix:
        return b""
    length = int.from_bytes(prefix, "big")
    if len(prefix) == _LENGTH_BYTES and not 0 < length <= _MAX_PART_BYTES:
        raise corrupt_backup_error(location, f"part {number + 1} was changed")
    ciphertext = file.read(length)
    if len(prefix) < _LENGTH_BYTES or len(ciphertext) < length:
        raise corrupt_backup_error(location, "it is truncated")
    return ciphertext


def _can_decrypt(cipher: AESGCM, nonce: bytes, ciphertext: bytes, header: BackupHeader) -> bool:
    try:
        cipher.decrypt(nonce, ciphertext, header.associated_data)
    except InvalidTag:
        return False
    return True


def _nonce(count: int, *, last: bool) -> bytes:
    return count.to_bytes(_COUNT_BYTES, "big") + bytes([last])
