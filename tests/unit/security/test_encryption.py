"""Bytes at rest: what is sealed opens with its key, in its place, and nowhere else."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.security.encryption import DecryptionError, RecordCipher

HOME = Path("swarm-node.key")
KEY = bytes(range(32))


@given(data=st.binary(max_size=2_000), bound=st.binary(max_size=60))
def test_what_is_sealed_opens_again(data: bytes, bound: bytes):
    sealer = RecordCipher(KEY, HOME)
    assert data == sealer.decrypt(sealer.encrypt(data, bound), bound)


@given(data=st.binary(max_size=200), where=st.integers(0), bit=st.integers(0, 7))
def test_any_changed_bit_is_found(data: bytes, where: int, bit: int):
    sealer = RecordCipher(KEY, HOME)
    record = bytearray(sealer.encrypt(data, b"task/a/1"))
    record[where % len(record)] ^= 1 << bit
    with pytest.raises(DecryptionError):
        sealer.decrypt(bytes(record), b"task/a/1")


@given(bound=st.binary(max_size=20), other=st.binary(max_size=20))
def test_a_record_opens_only_in_its_place(bound: bytes, other: bytes):
    sealer = RecordCipher(KEY, HOME)
    record = sealer.encrypt(b"x", bound)
    if bound != other:
        with pytest.raises(DecryptionError, match="moved from its place"):
            sealer.decrypt(record, other)


@given(record=st.binary(max_size=100))
def test_garbage_does_not_open(record: bytes):
    with pytest.raises(DecryptionError):
        RecordCipher(KEY, HOME).decrypt(record, b"")


def test_the_same_is_sealed_differently_each_time():
    sealer = RecordCipher(KEY, HOME)
    assert sealer.encrypt(b"x", b"") != sealer.encrypt(b"x", b"")


def test_another_key_is_told_from_damage():
    record = RecordCipher(KEY, HOME).encrypt(b"x", b"")
    with pytest.raises(DecryptionError, match="another data key") as caught:
        RecordCipher(bytes(32), HOME).decrypt(record, b"")
    assert caught.value.wrong_key


def test_an_older_key_opens_but_seals_no_more():
    old, new = RecordCipher(KEY, HOME), RecordCipher(bytes(32), HOME, [KEY])
    record = old.encrypt(b"x", b"")
    assert b"x" == new.decrypt(record, b"")
    assert [False, True] == [new.is_current(record), new.is_current(new.encrypt(b"x", b""))]


def test_the_form_at_rest_stays_what_it_is():
    record = bytes.fromhex(
        "015ebf0b6b6c076b33d6f88536991ba3f81c92458bcfc66af71da9838e404ed844cd27c696385bdf94"
    )
    assert b"a secret" == RecordCipher(KEY, HOME).decrypt(record, b"secret/s1/7")
