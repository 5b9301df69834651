"""Tests for the data keys in the node key file."""

import stat

import pytest

from swarmd.errors import CorruptStateError
from swarmd.security import data_key, key_file, unlock_key
from swarmd.security.data_key import DataKeys, ensure_data_keys, finish_rotation, set_unlock_key
from swarmd.security.key_file import LockedError
from swarmd.security.root_ca import RootCA
from swarmd.state.state_dir import StateDir
from tests.unit.security.builders import make_certificates

FIRST, SECOND = b"1" * 32, b"2" * 32
NOW = 1_800_000_000.0


@pytest.fixture
def state_dir(tmp_path):
    state_dir = StateDir(tmp_path)
    state_dir.make()
    return state_dir


@pytest.fixture
def path(state_dir):
    return state_dir.node_key


def clear_cached_key(path):
    """Simulate a new process, which does not have the unlock key."""
    unlock_key.cache(path, b"")


def test_missing_key_file_is_created_with_data_key(path):
    keys = ensure_data_keys(path)
    assert (32, b"") == (len(keys.current), keys.pending)
    assert 0o600 == stat.S_IMODE(path.stat().st_mode)
    assert "-----BEGIN PRIVATE KEY-----\nkek-version: 0\nraft-dek: " in path.read_text()


def test_data_key_is_stable(path):
    assert ensure_data_keys(path) == ensure_data_keys(path)


def test_data_key_is_added_to_existing_key_file(state_dir, path):
    node = make_certificates(RootCA.create(NOW), NOW)
    node.save(state_dir)
    keys = ensure_data_keys(path)
    assert node.key_pem == key_file.read(path).pem
    assert keys == ensure_data_keys(path)


def test_certificate_renewal_keeps_data_key(state_dir, path):
    keys = ensure_data_keys(path)
    make_certificates(RootCA.create(NOW), NOW).save(state_dir)
    assert keys == ensure_data_keys(path)


def test_locking_encrypts_file_and_starts_rotation(path):
    keys, pem = ensure_data_keys(path), key_file.read(path).pem
    locked = set_unlock_key(path, FIRST, 7)
    assert keys.current == locked.current
    assert locked.pending not in (b"", keys.current)
    text = path.read_text()
    assert "-----BEGIN ENCRYPTED PRIVATE KEY-----\nkek-version: 7\n" in text
    clear_cached_key(path)
    with pytest.raises(LockedError, match="is locked"):
        ensure_data_keys(path)
    key_file.unlock(path, FIRST)
    assert (locked, pem) == (ensure_data_keys(path), key_file.read(path).pem)


def test_finish_rotation_keeps_only_new_key(path):
    ensure_data_keys(path)
    pending = set_unlock_key(path, FIRST, 7).pending
    finish_rotation(path)
    assert DataKeys(pending) == ensure_data_keys(path)
    finish_rotation(path)
    assert DataKeys(pending) == ensure_data_keys(path)


def test_changing_unlock_key_keeps_data_key(path):
    ensure_data_keys(path)
    set_unlock_key(path, FIRST, 7)
    finish_rotation(path)
    keys = ensure_data_keys(path)
    assert keys == set_unlock_key(path, SECOND, 8)
    clear_cached_key(path)
    with pytest.raises(LockedError, match="wrong unlock key"):
        key_file.unlock(path, FIRST)
    key_file.unlock(path, SECOND)
    assert keys == ensure_data_keys(path)


def test_older_cluster_version_is_ignored(path):
    ensure_data_keys(path)
    set_unlock_key(path, SECOND, 8)
    before = path.read_bytes()
    set_unlock_key(path, FIRST, 7)
    assert before == path.read_bytes()


def test_empty_unlock_key_decrypts_file(path):
    ensure_data_keys(path)
    set_unlock_key(path, FIRST, 7)
    finish_rotation(path)
    keys = ensure_data_keys(path)
    set_unlock_key(path, b"", 9)
    clear_cached_key(path)
    assert keys == ensure_data_keys(path)
    assert "BEGIN PRIVATE KEY" in path.read_text()


def test_certificate_renewal_keeps_file_encrypted(state_dir, path):
    ensure_data_keys(path)
    set_unlock_key(path, FIRST, 7)
    node = make_certificates(RootCA.create(NOW), NOW)
    node.save(state_dir)
    assert key_file.is_encrypted(path)
    assert node.key_pem == key_file.read(path).pem


def test_unneeded_unlock_key_does_not_encrypt_file(state_dir, path):
    ensure_data_keys(path)
    key_file.unlock(path, FIRST)
    make_certificates(RootCA.create(NOW), NOW).save(state_dir)
    assert not key_file.is_encrypted(path)


@pytest.mark.parametrize("header", ["", "garbage", "EgE=", "CAESAXg="])
def test_invalid_header_is_reported(path, header):
    node_key = key_file.KeyFile(ensure_data_keys(path) and key_file.read(path).pem, {})
    key_file.write(path, node_key.pem, {"raft-dek": header})
    with pytest.raises(CorruptStateError, match=r"swarm-node\.key .* raft-dek"):
        ensure_data_keys(path)


def test_plaintext_swarmkit_header_is_read(path):
    """The header is the record that SwarmKit writes: 32 bytes in field 2, in base64."""
    pem = ensure_data_keys(path) and key_file.read(path).pem
    header = "EiBBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQQ=="
    key_file.write(path, pem, {"raft-dek": header})
    assert DataKeys(b"A" * 32) == data_key.ensure_data_keys(path)
