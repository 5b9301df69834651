"""Read and write the node key file: PKCS#8 PEM with headers, in SwarmKit's format.

    -----BEGIN PRIVATE KEY-----
    kek-version: 0

    MIGHAgEAMBMGByqGSM49…

Unknown headers are preserved when the file is rewritten. grpcio and OpenSSL reject a key that has
headers, so `read` returns them separately.

With autolock, the key is encrypted with the cluster's unlock key (ENCRYPTED PRIVATE KEY). A process
that has the unlock key can read the file, and encrypts it again when it replaces the key.
"""

import base64
import contextlib
import fcntl
import os
import re
import textwrap
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd.errors import CannotBootError, CorruptStateError, FailedPreconditionError
from swarmd.security import pkcs8, unlock_key
from swarmd.state.state_dir import PRIVATE_FILE, replace_file

KEK_VERSION: Final = "kek-version"
DEFAULT_HEADERS: Final = {KEK_VERSION: "0"}
_PEM_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----\n(.*?)-----END \1-----", re.DOTALL)
_COLUMNS: Final = 64
_PLAIN_LABEL: Final = "PRIVATE KEY"
_ENCRYPTED_LABEL: Final = "ENCRYPTED PRIVATE KEY"

Headers = Mapping[str, str]


class LockedError(FailedPreconditionError):
    """The key file is encrypted, and the unlock key is missing or wrong.

    A subprocess that exits with this error is restarted, with the unlock key if another subprocess
    has it.
    """


@dataclass(frozen=True, slots=True)
class KeyFile:
    """A decrypted private key and its PEM headers."""

    pem: bytes
    headers: Headers


def read(path: Path) -> KeyFile:
    """Read the key file. Raises CorruptStateError, or LockedError if it cannot be decrypted."""
    label, headers, content = _parse(path)
    if label != _ENCRYPTED_LABEL:
        return KeyFile(_encode_pem(label, content), headers)
    key = unlock_key.get_cached(path)
    if not key:
        raise LockedError(f"{path} is locked: unlock this node with `swarmd unlock`")
    return KeyFile(_encode_pem(_PLAIN_LABEL, _decrypt(path, content, key)), headers)


def is_encrypted(path: Path) -> bool:
    """Return whether the file is encrypted. Raises CorruptStateError if it contains no key."""
    return path.exists() and _parse(path)[0] == _ENCRYPTED_LABEL


def unlock(path: Path, key: bytes) -> None:
    """Cache the unlock key for later reads, or raise LockedError if it is wrong."""
    label, _, content = _parse(path)
    if label == _ENCRYPTED_LABEL:
        _decrypt(path, content, key)
    unlock_key.cache(path, key)


def read_headers(path: Path) -> Headers:
    """Return the file's headers, or the defaults if it does not exist."""
    return read(path).headers if path.exists() else DEFAULT_HEADERS


def get_unlock_key(path: Path) -> bytes:
    """Return the unlock key that encrypts the file, or empty bytes if it is unencrypted."""
    return unlock_key.get_cached(path) if is_encrypted(path) else b""


def write(path: Path, pem: bytes, headers: Headers, key: bytes = b"") -> None:
    """Replace the file atomically, encrypting it with the unlock key `key` if that is set.

    Only the owner can read the file. `key` is cached for later reads. Raises OSError.
    """
    match = _PEM_BLOCK.search(pem)
    assert match is not None
    label, (_, content) = match[1].decode(), _parse_body(match[2].decode())
    if key:
        label, content = _ENCRYPTED_LABEL, pkcs8.encrypt(content, key)
    lines = "".join(f"{name}: {headers[name]}\n" for name in sorted(headers))
    replace_file(path, _encode_pem(label, content, lines and lines + "\n"), PRIVATE_FILE)
    unlock_key.cache(path, key)


@contextlib.contextmanager
def exclusive_lock(path: Path) -> Iterator[None]:
    """Lock the file's directory, because both the agent and the manager write to it.

    Raises OSError.
    """
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
    finally:
        os.close(directory)


def corrupt_file_error(path: Path, reason: str) -> CorruptStateError:
    """Build the error for an invalid certificate or key file, with recovery advice."""
    return CorruptStateError(
        f"{path} cannot be used: {reason}. Restore {path.parent} from a backup; or, to give this"
        f" node a new identity, move the state directory {path.parent.parent} away and start again"
    )


def _parse(path: Path) -> tuple[str, dict[str, str], bytes]:
    """Return the file's PEM label, headers and decoded content."""
    try:
        text = path.read_bytes()
    except FileNotFoundError as error:
        raise corrupt_file_error(path, "it is missing") from error
    except OSError as error:
        raise CorruptStateError(f"{path} cannot be read: {error.strerror}") from error
    match = _PEM_BLOCK.search(text.replace(b"\r\n", b"\n"))
    if match is None:
        raise corrupt_file_error(path, "it holds no key in PEM form")
    headers, content = _parse_body(match[2].decode("ascii", "replace"))
    if "DEK-Info" in headers:
        raise CannotBootError(f"{path} uses legacy OpenSSL encryption, which is not supported")
    return match[1].decode(), headers, content


def _decrypt(path: Path, content: bytes, key: bytes) -> bytes:
    try:
        return pkcs8.decrypt(content, key)
    except ValueError as error:
        raise LockedError(f"wrong unlock key: cannot decrypt {path}") from error


def _parse_body(body: str) -> tuple[dict[str, str], bytes]:
    """Return a PEM body's headers and content. The content is empty if it is not valid base64."""
    headers = {}
    encoded = []
    for line in body.splitlines():
        name, colon, value = line.partition(":")
        if colon:
            headers[name.strip()] = value.strip()
        else:
            encoded.append(line.strip())
    try:
        return headers, base64.b64decode("".join(encoded), validate=True)
    except ValueError:
        return headers, b""


def _encode_pem(label: str, content: bytes, header_text: str = "") -> bytes:
    lines = "\n".join(textwrap.wrap(base64.b64encode(content).decode(), _COLUMNS))
    return f"-----BEGIN {label}-----\n{header_text}{lines}\n-----END {label}-----\n".encode()
