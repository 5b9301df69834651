"""What engines say to each other can be read, whoever of them says it; nothing else is."""

import contextlib
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.manager.gossip.engines import compress, members, pack
from workers.manager.gossip import messages
from workers.manager.gossip.lzw import decompress
from workers.manager.gossip.messages import EMPTY_MEMBER_LIST, HEADER, MAX_BYTES
from workers.manager.gossip.msgpack import Reader
from workers.manager.key_manager import initial_keys, latest_lamport_time, rotate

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
def test_a_map_is_read_as_it_was_written(written):
    expected = {name.encode(): value for name, value in written.items()}
    assert expected == Reader(pack(written)).map()


@given(st.binary(max_size=600) | st.text("ab", max_size=600).map(str.encode))
def test_what_was_compressed_comes_out(data):
    assert data == decompress(compress(data), len(data))


def test_a_table_that_is_full_is_begun_anew():
    data = Random(1).randbytes(60_000)
    assert data == decompress(compress(data), len(data))


def test_a_small_message_does_not_become_a_huge_one():
    with pytest.raises(ValueError, match="more than 1000 bytes"):
        decompress(compress(bytes(100_000)), 1000)


@given(hosts, st.data(), st.binary(max_size=50), st.booleans())
def test_the_living_members_are_found_in_a_list(listed, data, networks, is_compressed):
    dead = data.choose_behaviour(st.sets(st.sampled_from(sorted(listed)))) if listed else set()
    plain = members(listed, dead, networks)
    sent = b"\x09" + pack({"Algo": 0, "Buf": compress(plain)}) if is_compressed else plain
    found = messages.parse_members(sent)
    living = {name: address for name, address in listed.items() if name not in dead}
    assert {name.encode() for name in living} == found.names
    assert {".".join(map(str, address)) for address in living.values()} == found.hosts
    assert plain == found.message, "it can be passed on as it is"


def test_who_knows_nobody_has_an_empty_list():
    assert frozenset() == messages.parse_members(EMPTY_MEMBER_LIST).names


@given(st.binary(max_size=200))
def test_what_is_no_list_is_refused(data):
    for kind in (b"", b"\x06", b"\x09"):
        with contextlib.suppress(ValueError):  # and no other error
            assert data in messages.parse_members(kind + data).message


@pytest.mark.parametrize(
    ("packed", "host"),
    [
        (bytes([10, 0, 0, 7]), "10.0.0.7"),
        (bytes(10) + b"\xff\xff\x0a\x00\x00\x07", "10.0.0.7"),
        (b"\xfd" + bytes(14) + b"\x01", "fd00::1"),
    ],
)
def test_an_address_is_read_in_each_form_that_engines_write(packed, host):
    assert {host} == messages.parse_members(members({"one": packed})).hosts


@given(st.binary(max_size=500), st.integers(0, 5), st.integers(0, 2))
def test_engines_that_are_a_rotation_apart_understand_each_other(message, seed, rotations):
    old = initial_keys(Random(seed))
    new = old
    for turn in range(min(rotations, 1)):
        new = rotate(new, latest_lamport_time(new), Random(seed + turn + 100))
    for sender, receiver in ((old, new), (new, old)):
        sent = messages.encrypt(message, messages.keyring(sender)[0], NONCE)
        head, rest = sent[: HEADER.size], sent[HEADER.size :]
        assert len(rest) == messages.body_length(head)
        assert message == messages.decrypt(head, rest, messages.keyring(receiver))


def test_the_key_in_use_is_the_second_oldest_of_the_gossips():
    keys = initial_keys(Random(1))
    assert [keys[1].key, keys[0].key, keys[2].key] == messages.keyring(reversed(keys))
    assert [keys[0].key] == messages.keyring(keys[:1])


@given(st.binary(max_size=100), st.integers(0, 1000))
def test_a_message_that_was_changed_or_is_a_strangers_is_refused(message, place):
    keys, others = (messages.keyring(initial_keys(Random(seed))) for seed in (1, 2))
    sent = bytearray(messages.encrypt(message, keys[0], NONCE))
    with pytest.raises(ValueError, match="another key"):
        messages.decrypt(bytes(sent[: HEADER.size]), bytes(sent[HEADER.size :]), others)
    sent[place % len(sent)] ^= 1
    with pytest.raises(ValueError, match="encrypted"):
        messages.decrypt(bytes(sent[: HEADER.size]), bytes(sent[HEADER.size :]), keys)


@pytest.mark.parametrize(
    ("head", "reason"), [((6, 20), "not encrypted"), ((10, MAX_BYTES + 1), "too many")]
)
def test_a_head_tells_what_will_not_be_read(head, reason):
    with pytest.raises(ValueError, match=reason):
        messages.body_length(HEADER.pack(*head))
