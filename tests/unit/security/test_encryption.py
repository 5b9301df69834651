"""Tests for encrypting records at rest."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.security.encryption import DecryptionError, RecordCipher

KEY_PATH = Path("swarm-node.key")
KEY = bytes(range(32))


@given(data=st.binary(max_size=2_000), associated_data=st.binary(max_size=60))
def test_round_trip(data: bytes, associated_data: bytes):
    cipher = RecordCipher(KEY, KEY_PATH)
    assert data == cipher.decrypt(cipher.encrypt(data, associated_data), associated_data)


@given(data=st.binary(max_size=200), offset=st.integers(0), bit=st.integers(0, 7))
def test_any_flipped_bit_is_detected(data: bytes, offset: int, bit: int):
    cipher = RecordCipher(KEY, KEY_PATH)
    record = bytearray(cipher.encrypt(data, b"task/a/1"))
    record[offset % len(record)] ^= 1 << bit
    with pytest.raises(DecryptionError):
        cipher.decrypt(bytes(record), b"task/a/1")


@given(associated_data=st.binary(max_size=20), other=st.binary(max_size=20))
def test_associated_data_must_match(associated_data: bytes, other: bytes):
    cipher = RecordCipher(KEY, KEY_PATH)
    record = cipher.encrypt(b"x", associated_data)
    if associated_data != other:
        with pytest.raises(DecryptionError, match="belongs to another object"):
            cipher.decrypt(record, other)


@given(record=st.binary(max_size=100))
def test_garbage_is_rejected(record: bytes):
    with pytest.raises(DecryptionError):
        RecordCipher(KEY, KEY_PATH).decrypt(record, b"")


def test_same_input_gives_different_ciphertext():
    cipher = RecordCipher(KEY, KEY_PATH)
    assert cipher.encrypt(b"x", b"") != cipher.encrypt(b"x", b"")


def test_wrong_key_is_distinguished_from_corruption():
    record = RecordCipher(KEY, KEY_PATH).encrypt(b"x", b"")
    with pytest.raises(DecryptionError, match="another data key") as caught:
        RecordCipher(bytes(32), KEY_PATH).decrypt(record, b"")
    assert caught.value.wrong_key


def test_old_key_is_used_only_for_decryption():
    old, new = RecordCipher(KEY, KEY_PATH), RecordCipher(bytes(32), KEY_PATH, [KEY])
    record = old.encrypt(b"x", b"")
    assert b"x" == new.decrypt(record, b"")
    assert [False, True] == [new.is_current(record), new.is_current(new.encrypt(b"x", b""))]


def test_stored_format_is_stable():
    record = bytes.fromhex(
        "015ebf0b6b6c076b33d6f88536991ba3f81c92458bcfc66af71da9838e404ed844cd27c696385bdf94"
    )
    assert b"a secret" == RecordCipher(KEY, KEY_PATH).decrypt(record, b"secret/s1/7")
