"""The files that nginx needs or writes: logs, sockets, buffered responses and a certificate."""

import contextlib
import errno
import itertools
import os
import pwd
import shutil
import socket
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import psutil
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from workers.agent.networks.proxy import config

ACCESS_LOG: Final = Path("/var/log", config.USER, "access.log")
MAX_LOG_BYTES: Final = 20 << 20
_OLD_LOGS: Final = 4


def create_access_log() -> Path | None:
    """Return the access log, or None if it is not writable, so that nginx still starts."""
    with contextlib.suppress(OSError):
        ACCESS_LOG.parent.mkdir(exist_ok=True)
        os.chown(ACCESS_LOG.parent, 0, pwd.getpwnam(config.USER).pw_gid)
        ACCESS_LOG.parent.chmod(0o750)  # The workers reopen the file themselves.
        ACCESS_LOG.touch(0o640)
        return ACCESS_LOG
    return None


def rotate_access_log() -> None:
    """Rename the access log if it is full."""
    names = [ACCESS_LOG, *(Path(f"{ACCESS_LOG}.{index + 1}") for index in range(_OLD_LOGS))]
    with contextlib.suppress(OSError):
        if ACCESS_LOG.stat().st_size >= MAX_LOG_BYTES:
            for older, newer in itertools.pairwise(reversed(names)):
                if newer.exists():
                    newer.replace(older)


def list_logs(master: psutil.Process) -> set[tuple[Path, int]]:
    """Return the names and inodes of nginx's open files, which change when a log is rotated."""
    with contextlib.suppress(OSError):
        links = filter(Path.is_file, Path(f"/proc/{master.pid}/fd").iterdir())
        return {(link.readlink(), link.stat().st_ino) for link in links}
    return set()


def remove_unused_sockets(directory: Path) -> None:
    """Delete the sockets that a failed reload has left, because nginx cannot bind them again."""
    for path in directory.glob("*.sock"):
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
            if probe.connect_ex(str(path)) == errno.ECONNREFUSED:
                path.unlink(missing_ok=True)


def has_room(*, had_room: bool) -> bool:
    """Return whether responses may be buffered on disk. A failed write would truncate them."""
    directory = config.TEMPORARY_DIRECTORY
    directory = directory if directory.exists() else directory.parent
    needed = config.MAX_RESPONSE_FILE_BYTES * (2 if had_room else 4)  # Each change is a reload.
    return os.access(directory, os.W_OK) and shutil.disk_usage(directory).free >= needed


def create_address_certificate() -> bytes:
    """Return a key and a certificate that names no site, for a load balancer's health checks."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=swarmd")
    builder = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime(2000, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2100, 1, 1, tzinfo=UTC))
    )
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    certificate = builder.sign(key, hashes.SHA256()).public_bytes(pem)
    return key.private_bytes(pem, form, serialization.NoEncryption()) + certificate
