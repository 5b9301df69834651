"""Tests for rebuilding a SwarmKit store from its snapshots and log."""

import base64
import fcntl
import os
import struct

import pytest
from cryptography.fernet import Fernet

from swarmd import api
from swarmd.cli.migration.encrypted_records import RecordDecryptor
from swarmd.cli.migration.raft_directory import read_raft_directory
from swarmd.errors import CorruptStateError, FailedPreconditionError
from tests.support.objects import builders
from tests.unit.cli.migration.raft_files import (
    KEY,
    LogWriter,
    encode_actions,
    encrypt,
    service_names,
    write_snapshot,
)

CREATE, UPDATE, REMOVE = (
    api.StoreActionKind.STORE_ACTION_CREATE,
    api.StoreActionKind.STORE_ACTION_UPDATE,
    api.StoreActionKind.STORE_ACTION_REMOVE,
)


@pytest.fixture
def log(tmp_path):
    for name in ("wal-v3-encrypted", "snap-v3-encrypted"):
        (tmp_path / name).mkdir()
    writer = LogWriter(tmp_path / "wal-v3-encrypted")
    writer.segment(0)
    writer.snapshot(0, 0)
    return writer


def read(log, *keys: bytes):
    raft = log.directory.parent
    return read_raft_directory(raft, RecordDecryptor(keys or [KEY]), raft / "its.key")


def read_service_names(log, *keys: bytes) -> list[str]:
    return service_names(read(log, *keys).snapshot().services)


def test_changes_are_applied_in_order(log):
    web, box = builders.service("web"), builders.service("box")
    log.entry(1, encrypt(encode_actions(CREATE, web, box)))
    web.spec.annotations.name = "webs"
    log.entry(2, encrypt(encode_actions(UPDATE, web)))
    log.entry(3, encrypt(encode_actions(REMOVE, box)))
    assert ["webs"] == read_service_names(log)


def test_uncommitted_entry_is_applied(log):
    log.entry(1, encrypt(encode_actions(CREATE, builders.service("web"))))
    log.state(0)
    assert ["web"] == read_service_names(log)


def test_empty_entry_only_advances_index(log):
    log.entry(1, encrypt(b""))
    store = read(log)
    assert (1, {"n1": "h:1"}) == (store.index, store.addresses)


def test_log_is_replayed_from_latest_snapshot(log):
    web, box = builders.service("web"), builders.service("box")
    for index in (1, 2):
        log.entry(index, encrypt(encode_actions(CREATE, builders.service("long-gone"))))
        log.snapshot(index, 2)
        write_snapshot(log.directory.parent / "snap-v3-encrypted", index, [web])
    log.entry(3, encrypt(encode_actions(CREATE, box)))
    assert ["box", "web"] == read_service_names(log)


def test_corrupt_snapshot_is_skipped_and_reported(log):
    directory = log.directory.parent / "snap-v3-encrypted"
    log.snapshot(1, 2)
    log.entry(1, encrypt(b""))
    write_snapshot(directory, 1, [builders.service("web")])
    log.entry(2, encrypt(encode_actions(CREATE, builders.service("box"))))
    log.snapshot(2, 2)
    damaged = write_snapshot(directory, 2, [])
    damaged.write_bytes(damaged.read_bytes()[:-1])
    store = read(log)
    assert ["box", "web"] == service_names(store.snapshot().services)
    assert [str(damaged)] == [note.subject for note in store.notes]


def test_torn_write_is_reported(log):
    log.entry(1, encrypt(b""))
    log.entry(2, encrypt(b""))
    log.preallocate(log.ends[-1] - 8)
    (note,) = read(log).notes
    assert "the last record is incomplete" in note.message


def test_both_keys_decrypt_during_rotation(log):
    log.entry(1, encrypt(encode_actions(CREATE, builders.service("web"))))
    log.entry(2, encrypt(encode_actions(CREATE, builders.service("box")), b"n" * 32))
    assert ["box", "web"] == read_service_names(log, b"n" * 32, KEY)


def test_fernet_records_are_supported(log):
    data = encode_actions(CREATE, builders.service("web"))
    record = api.MaybeEncryptedRecord(
        algorithm=api.MaybeEncryptedRecord.Algorithm.FERNET_AES_128_CBC,
        data=Fernet(base64.urlsafe_b64encode(KEY)).encrypt(data),
    )
    log.entry(1, record.SerializeToString())
    assert ["web"] == read_service_names(log)


def test_wrong_key_is_distinguished_from_corruption(log):
    log.entry(1, encrypt(b""))
    with pytest.raises(
        CorruptStateError, match=r"entry 1, cannot be decrypted with the data key in .*its\.key"
    ):
        read(log, b"x" * 32)


def test_plaintext_entry_is_rejected(log):
    log.entry(1, api.MaybeEncryptedRecord(data=b"{}").SerializeToString())
    with pytest.raises(CorruptStateError, match="unknown encryption algorithm 0"):
        read(log)


def test_unknown_kind_is_reported(log):
    action = api.StoreAction(action=CREATE)
    action.MergeFromString(b"\x9a\x06\x00")  # field 99, from a later version
    log.entry(1, encrypt(api.InternalRaftRequest(action=[action]).SerializeToString()))
    (note,) = read(log).notes
    assert "an object of an unknown kind" in note.message


def test_locked_log_is_rejected(log):
    with log.path.open("r+b") as file:
        lock = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, lock)
        with pytest.raises(FailedPreconditionError, match="the manager is still running"):
            read(log)
    assert [] == read_service_names(log)


def test_directory_without_log_is_rejected(tmp_path):
    with pytest.raises(FailedPreconditionError, match="not a manager's store"):
        read_raft_directory(tmp_path, RecordDecryptor([KEY]), tmp_path / "its.key")
