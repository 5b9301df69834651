"""Tests for decoding and encrypting gossip messages."""

import contextlib
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.manager.features.gossip.engines import compress, members, pack
from workers.manager.features.gossip import messages
from workers.manager.features.gossip.lzw import decompress
from workers.manager.features.gossip.messages import EMPTY_MEMBER_LIST, HEADER, MAX_BYTES
from workers.manager.features.gossip.msgpack import Reader
from workers.manager.membership.key_manager import initial_keys, latest_lamport_time, rotate

NONCE = bytes(12)
names = st.text(max_size=40)
values = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.binary(max_size=70)
    | st.sampled_from([bytes(2**16), bytes(2**16 - 1)])
)
hosts = st.dictionaries(names, st.binary(min_size=4, max_size=4), max_size=20)


@given(st.dictionaries(names, values, max_size=40))
def test_msgpack_round_trip(mapping):
    expected = {name.encode(): value for name, value in mapping.items()}
    assert expected == Reader(pack(mapping)).map()


@given(st.binary(max_size=600) | st.text("ab", max_size=600).map(str.encode))
def test_lzw_round_trip(data):
    assert data == decompress(compress(data), len(data))


def test_lzw_resets_full_table():
    data = Random(1).randbytes(60_000)
    assert data == decompress(compress(data), len(data))


def test_decompressed_size_is_limited():
    with pytest.raises(ValueError, match="more than 1000 bytes"):
        decompress(compress(bytes(100_000)), 1000)


@given(hosts, st.data(), st.binary(max_size=50), st.booleans())
def test_member_list_yields_live_members(addresses, data, networks, is_compressed):
    dead = data.draw(st.sets(st.sampled_from(sorted(addresses)))) if addresses else set()
    plain = members(addresses, dead, networks)
    sent = b"\x09" + pack({"Algo": 0, "Buf": compress(plain)}) if is_compressed else plain
    parsed = messages.parse_members(sent)
    alive = {name: address for name, address in addresses.items() if name not in dead}
    assert {name.encode() for name in alive} == parsed.names
    assert {".".join(map(str, address)) for address in alive.values()} == parsed.hosts
    assert plain == parsed.message, "the raw message is kept for relaying"


def test_empty_member_list():
    assert frozenset() == messages.parse_members(EMPTY_MEMBER_LIST).names


@given(st.binary(max_size=200))
def test_invalid_message_raises_only_value_error(data):
    for kind in (b"", b"\x06", b"\x09"):
        with contextlib.suppress(ValueError):
            assert data in messages.parse_members(kind + data).message


@pytest.mark.parametrize(
    ("packed", "host"),
    [
        (bytes([10, 0, 0, 7]), "10.0.0.7"),
        (bytes(10) + b"\xff\xff\x0a\x00\x00\x07", "10.0.0.7"),
        (b"\xfd" + bytes(14) + b"\x01", "fd00::1"),
    ],
)
def test_address_formats(packed, host):
    assert {host} == messages.parse_members(members({"one": packed})).hosts


@given(st.binary(max_size=500), st.integers(0, 5), st.integers(0, 2))
def test_keyrings_one_rotation_apart_are_compatible(message, seed, rotations):
    old = initial_keys(Random(seed))
    new = old
    for rotation in range(min(rotations, 1)):
        new = rotate(new, latest_lamport_time(new), Random(seed + rotation + 100))
    for sender, receiver in ((old, new), (new, old)):
        sent = messages.encrypt(message, messages.keyring(sender)[0], NONCE)
        header, body = sent[: HEADER.size], sent[HEADER.size :]
        assert len(body) == messages.body_length(header)
        assert message == messages.decrypt(header, body, messages.keyring(receiver))


def test_primary_key_is_second_oldest():
    keys = initial_keys(Random(1))
    assert [keys[1].key, keys[0].key, keys[2].key] == messages.keyring(reversed(keys))
    assert [keys[0].key] == messages.keyring(keys[:1])


@given(st.binary(max_size=100), st.integers(0, 1000))
def test_tampered_message_or_unknown_key_is_rejected(message, position):
    keys, others = (messages.keyring(initial_keys(Random(seed))) for seed in (1, 2))
    sent = bytearray(messages.encrypt(message, keys[0], NONCE))
    with pytest.raises(ValueError, match="unknown key"):
        messages.decrypt(bytes(sent[: HEADER.size]), bytes(sent[HEADER.size :]), others)
    sent[position % len(sent)] ^= 1
    with pytest.raises(ValueError, match="encrypted"):
        messages.decrypt(bytes(sent[: HEADER.size]), bytes(sent[HEADER.size :]), keys)


@pytest.mark.parametrize(
    ("header", "reason"), [((6, 20), "not encrypted"), ((10, MAX_BYTES + 1), "too large")]
)
def test_invalid_header_is_rejected(header, reason):
    with pytest.raises(ValueError, match=reason):
        messages.body_length(HEADER.pack(*header))
