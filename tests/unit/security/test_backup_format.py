"""Tests for the encrypted backup file format."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.errors import CannotBootError, CorruptStateError, PermissionDeniedError
from swarmd.security.backup_format import (
    BackupHeader,
    PartWriter,
    SecretKind,
    encode_passphrase,
    read_parts,
)

KEY = bytes(range(32))
PARTS = [b"first", b"", b"third " * 1000]
HEADER_BYTES = 14 + 3 + 16 + 16


def encrypt(
    parts: list[bytes] = PARTS, kind: SecretKind = SecretKind.RECOVERY_KEY, secret: bytes = KEY
) -> bytes:
    file = io.BytesIO()
    writer = PartWriter(file, kind, secret)
    for number, part in enumerate(parts, 1):
        writer.write(part, last=number == len(parts))
    assert writer.size == len(file.getvalue())
    return file.getvalue()


def decrypt(data: bytes, secret: bytes = KEY) -> list[bytes]:
    file = io.BytesIO(data)
    return list(read_parts(file, BackupHeader.read(file, "the file"), secret))


def split(data: bytes) -> list[bytes]:
    """Split a file into its header and length-prefixed parts."""
    chunks, rest = [data[:HEADER_BYTES]], data[HEADER_BYTES:]
    while rest:
        end = 4 + int.from_bytes(rest[:4], "big")
        chunks.append(rest[:end])
        rest = rest[end:]
    return chunks


@given(st.lists(st.binary(max_size=2000), min_size=1, max_size=20))
def test_round_trip(parts: list[bytes]) -> None:
    assert parts == decrypt(encrypt(parts))


def test_passphrase_is_unicode_normalized() -> None:
    composed, combined = "caf\N{LATIN SMALL LETTER E WITH ACUTE}", "cafe\N{COMBINING ACUTE ACCENT}"
    data = encrypt(kind=SecretKind.PASSPHRASE, secret=encode_passphrase(composed))
    assert PARTS == decrypt(data, encode_passphrase(combined))
    with pytest.raises(PermissionDeniedError, match="wrong passphrase for the file"):
        decrypt(data, b"cafe")


def test_wrong_recovery_key_is_rejected() -> None:
    with pytest.raises(PermissionDeniedError, match="wrong recovery key for the file"):
        decrypt(encrypt(), bytes(32))


def test_file_contains_no_plaintext() -> None:
    assert b"first" not in encrypt()
    assert b"third" not in encrypt()


def test_same_input_gives_different_ciphertext() -> None:
    for first, other in zip(split(encrypt())[1:], split(encrypt())[1:], strict=True):
        assert first[4:] != other[4:]


@given(st.data())
def test_any_flipped_bit_is_detected(data: st.DataObject) -> None:
    changed = bytearray(encrypt())
    bit = data.draw(st.integers(0, len(changed) * 8 - 1))
    changed[bit // 8] ^= 1 << bit % 8
    with pytest.raises((CorruptStateError, CannotBootError, PermissionDeniedError)) as raised:
        decrypt(bytes(changed))
    assert "the file" in str(raised.value)


@given(st.data())
def test_any_truncation_is_detected(data: st.DataObject) -> None:
    original = encrypt()
    length = data.draw(st.integers(0, len(original) - 1))
    with pytest.raises(CorruptStateError):
        decrypt(original[:length])


@pytest.mark.parametrize("count", [0, 1, 2])
def test_truncation_between_parts_is_reported(count: int) -> None:
    with pytest.raises(CorruptStateError, match=r"the file is damaged \(it is truncated\)"):
        decrypt(b"".join(split(encrypt())[: 1 + count]))


@given(st.permutations(range(3)), st.sets(st.integers(0, 2)))
def test_reordered_or_missing_parts_are_detected(order: list[int], omitted: set[int]) -> None:
    header, *parts = split(encrypt())
    kept = [parts[number] for number in order if number not in omitted]
    if kept != parts:
        with pytest.raises(CorruptStateError):
            decrypt(header + b"".join(kept))


def test_trailing_data_is_detected() -> None:
    _, *other = split(encrypt())
    for trailer in (b"x", b"more than that", other[0], other[2]):
        with pytest.raises(CorruptStateError):
            decrypt(encrypt() + trailer)


def test_part_from_another_file_is_detected() -> None:
    header, _, *rest = split(encrypt())
    foreign_part = split(encrypt([b"other", b"", b""]))[1]
    with pytest.raises(CorruptStateError, match="part 1 was changed"):
        decrypt(header + foreign_part + b"".join(rest))


def test_newer_format_is_distinguished_from_corruption() -> None:
    data = bytearray(encrypt())
    data[14] = 3
    with pytest.raises(CannotBootError, match="written by a newer swarmd"):
        decrypt(bytes(data))


@pytest.mark.parametrize("data", [b"", b"PK\x03\x04", b"swarmd backu", b"\0" * 100])
def test_other_file_types_are_rejected(data: bytes) -> None:
    with pytest.raises(CorruptStateError, match="the file is not a swarmd backup"):
        decrypt(data)


def test_excessive_scrypt_cost_is_rejected() -> None:
    data = bytearray(encrypt(kind=SecretKind.PASSPHRASE, secret=b"x"))
    data[16] = 40
    with pytest.raises(CorruptStateError, match="invalid header"):
        decrypt(bytes(data), b"x")
