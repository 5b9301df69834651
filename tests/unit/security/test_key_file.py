"""Tests for the node key file and its PEM headers."""

import stat

import pytest

from swarmd.errors import CorruptStateError
from swarmd.security import key_file
from swarmd.security.certificates import new_request
from swarmd.security.key_file import LockedError

ENCRYPTED = """-----BEGIN ENCRYPTED PRIVATE KEY-----
kek-version: 7

MIGH
-----END ENCRYPTED PRIVATE KEY-----
"""


@pytest.fixture
def path(tmp_path):
    return tmp_path / "certificates" / "swarm-node.key"


@pytest.fixture(autouse=True)
def _directory(path):
    path.parent.mkdir()


def test_read_separates_key_from_headers(path):
    _, key = new_request()
    key_file.write(path, key, {"raft-dek": "abc=", "kek-version": "0"})
    node_key = key_file.read(path)
    assert key == node_key.pem
    assert {"kek-version": "0", "raft-dek": "abc="} == node_key.headers


def test_headers_are_sorted_and_precede_key(path):
    _, key = new_request()
    key_file.write(path, key, {"raft-dek": "abc=", "kek-version": "0"})
    lines = path.read_text().splitlines()
    assert ["-----BEGIN PRIVATE KEY-----", "kek-version: 0", "raft-dek: abc=", ""] == lines[:4]
    assert key.decode().splitlines()[1:] == lines[4:]


def test_file_is_private(path):
    key_file.write(path, new_request()[1], {})
    assert 0o600 == stat.S_IMODE(path.stat().st_mode)


def test_missing_file_has_default_headers(path):
    assert {"kek-version": "0"} == key_file.read_headers(path)


def test_encrypted_file_requires_unlock_key(path):
    path.write_text(ENCRYPTED)
    with pytest.raises(LockedError, match="is locked: unlock this node"):
        key_file.read(path)


@pytest.mark.parametrize(
    "content", [b"", b"garbage", b"\xff\x00", b"-----BEGIN PRIVATE KEY-----\n"]
)
def test_invalid_file_is_reported_with_recovery_advice(path, content):
    path.write_bytes(content)
    with pytest.raises(CorruptStateError) as caught:
        key_file.read(path)
    assert str(path) in str(caught.value)
    assert "backup" in str(caught.value)


def test_missing_file_is_reported(path):
    with pytest.raises(CorruptStateError, match=r"swarm-node\.key cannot be used: it is missing"):
        key_file.read(path)


def test_unreadable_file_is_reported(path):
    path.mkdir()
    with pytest.raises(CorruptStateError, match=r"swarm-node\.key cannot be read"):
        key_file.read(path)
