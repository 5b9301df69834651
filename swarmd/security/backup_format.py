"""A file of parts, sealed one by one: read in their order, all of them, or not at all.

    "swarmd backup\\n" | form 01 | kind | log2 N | salt, 16 bytes | proof, 16 bytes
    then, for each part:  length, 4 bytes, big-endian | AES-256-GCM of the part, deflated (zlib)

The kind says what opens it: a passphrase (01) in NFC and UTF-8, stretched by scrypt to 32 bytes
with that N, r = 8, p = 1; or a recovery key (02), 32 bytes, with no N. HKDF-SHA256 with the salt
and the info "swarmd backup parts and proof" makes 64 bytes of it: the parts' key, then the proof's.
The proof is the first 16 bytes of an HMAC-SHA256 of all that stands before it. It tells a wrong
passphrase from damage, and lets no file open under two passphrases.

A part's nonce is its number from 0, 11 bytes, and 01 where it is the last one, else 00. What stands
before the proof is authenticated with each part. In a backup a part is a swarmd.v1.BackupPart: the
first one describes the backup, the others have the objects. The salt is fresh
for each file, so no key ever sees a nonce twice. So nothing can be cut off, left out, put elsewhere
or changed without being found.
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
_FORM: Final = 1
_SALT_BYTES: Final = 16
_PROOF_BYTES: Final = 16
_LENGTH_BYTES: Final = 4
_COUNT_BYTES: Final = 11
_KEY_BYTES: Final = 32
_LOG_N: Final = 17  # 128 MiB and half a second
_MOST_LOG_N: Final = 20  # what a file may ask of its reader: 1 GiB
_MOST_PART: Final = 64 << 20
_DEFLATE: Final = 1  # messages shrink to a sixth of their size as fast as a disk writes


class SecretKind(IntEnum):
    """What opens a file."""

    PASSPHRASE = 1
    RECOVERY_KEY = 2


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """How a file begins; `place` is its name, for error messages."""

    kind: SecretKind
    log_n: int
    salt: bytes
    mac: bytes = b""
    location: str = ""

    @classmethod
    def generate(cls, kind: SecretKind) -> Self:
        log_n = _LOG_N if kind is SecretKind.PASSPHRASE else 0
        return cls(kind, log_n, os.urandom(_SALT_BYTES))

    @classmethod
    def read(cls, file: BinaryIO, place: str) -> Self:
        """Raises CorruptStateError for what is no backup, CannotBootError for one of a later form.

        May raise OSError too.
        """
        magic = file.read(len(_MAGIC))
        rest = file.read(3 + _SALT_BYTES + _PROOF_BYTES)
        if magic != _MAGIC:
            raise CorruptStateError(f"{place} is not a backup of swarmd")
        if rest and rest[0] > _FORM:
            raise CannotBootError(
                f"{place} was written by a newer swarmd (its form is {rest[0]}, this one knows "
                f"{_FORM}): use that one"
            )
        try:
            form, kind, log_n = rest[0], SecretKind(rest[1]), rest[2]
        except (IndexError, ValueError) as error:
            raise corrupt_backup_error(place, "its head is not sound") from error
        if form != _FORM or log_n > _MOST_LOG_N or len(rest) != 3 + _SALT_BYTES + _PROOF_BYTES:
            raise corrupt_backup_error(place, "its head is not sound")
        return cls(kind, log_n, rest[3:-_PROOF_BYTES], rest[-_PROOF_BYTES:], place)

    @property
    def associated_data(self) -> bytes:
        """What the proof is of."""
        return _MAGIC + bytes([_FORM, self.kind, self.log_n]) + self.salt

    def derive_keys(self, secret: bytes) -> tuple[AESGCM, bytes]:
        """What seals the parts, and the proof; takes the time that scrypt takes."""
        if self.kind is SecretKind.PASSPHRASE:
            secret = Scrypt(self.salt, _KEY_BYTES, 1 << self.log_n, 8, 1).derive(secret)
        info = b"swarmd backup parts and proof"
        both = HKDF(hashes.SHA256(), 2 * _KEY_BYTES, self.salt, info).derive(secret)
        proof = hmac.digest(both[_KEY_BYTES:], self.associated_data, "sha256")[:_PROOF_BYTES]
        return AESGCM(both[:_KEY_BYTES]), proof


def encode_passphrase(text: str) -> bytes:
    """One passphrase, however the keyboard spelt its letters."""
    return unicodedata.normalize("NFC", text).encode()


class PartWriter:
    """Writes the head, then part by part; a file without its last part is not a backup."""

    def __init__(self, file: BinaryIO, kind: SecretKind, secret: bytes) -> None:
        head = BackupHeader.generate(kind)
        self._cipher, proof = head.derive_keys(secret)
        self._proven = head.associated_data
        self._file = file
        self._count = 0
        self.size = file.write(head.associated_data + proof)
        """The bytes that were written."""

    def write(self, part: bytes, *, last: bool) -> None:
        """Raises OSError."""
        packed = zlib.compress(part, _DEFLATE)
        sealed = self._cipher.encrypt(_nonce(self._count, last=last), packed, self._proven)
        self._count += 1
        self.size += self._file.write(len(sealed).to_bytes(_LENGTH_BYTES, "big") + sealed)


def read_parts(file: BinaryIO, head: BackupHeader, secret: bytes) -> Iterator[bytes]:
    """The parts behind that head, each once it is known to be sound.

    Raises PermissionDeniedError for a wrong passphrase or key, CorruptStateError for damage; may
    raise OSError too.
    """
    cipher, proof = head.derive_keys(secret)
    if not hmac.compare_digest(proof, head.mac):
        name = "passphrase" if head.kind is SecretKind.PASSPHRASE else "recovery key"
        raise PermissionDeniedError(f"wrong {name} for {head.location}")
    count, sealed = 0, _next(file, head.location, 0)
    while sealed:
        following = _next(file, head.location, count + 1)
        nonce = _nonce(count, last=not following)
        try:
            packed = cipher.decrypt(nonce, sealed, head.associated_data)
        except InvalidTag as error:
            cut = not following and _opens(cipher, _nonce(count, last=False), sealed, head)
            reason = "it is cut short" if cut else f"part {count + 1} was changed"
            raise corrupt_backup_error(head.location, reason) from error
        yield zlib.decompress(packed)
        count, sealed = count + 1, following
    if not count:
        raise corrupt_backup_error(head.location, "it is cut short")


def corrupt_backup_error(place: str, reason: str) -> CorruptStateError:
    return CorruptStateError(f"{place} is damaged ({reason}): use another copy of it")


def _next(file: BinaryIO, place: str, number: int) -> bytes:
    """The next part, sealed; nothing at the end of the file."""
    start = file.read(_LENGTH_BYTES)
    if not start:
        return b""
    length = int.from_bytes(start, "big")
    if len(start) == _LENGTH_BYTES and not 0 < length <= _MOST_PART:
        raise corrupt_backup_error(place, f"part {number + 1} was changed")
    sealed = file.read(length)
    if len(start) < _LENGTH_BYTES or len(sealed) < length:
        raise corrupt_backup_error(place, "it is cut short")
    return sealed


def _opens(cipher: AESGCM, nonce: bytes, sealed: bytes, head: BackupHeader) -> bool:
    try:
        cipher.decrypt(nonce, sealed, head.associated_data)
    except InvalidTag:
        return False
    return True


def _nonce(count: int, *, last: bool) -> bytes:
    return count.to_bytes(_COUNT_BYTES, "big") + bytes([last])
