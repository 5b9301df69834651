"""The rules of DNS messages, for any packet that a seed makes."""

import struct
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from workers.names import messages
from workers.names.messages import (
    MAX_TCP_BYTES,
    Answer,
    BadQueryError,
    Code,
    NotAQueryError,
    Record,
    Type,
    read_name,
    read_query,
    write_answer,
    write_name,
)

LABELS = st.text("abcdefghijklmnopqrstuvwxyz0123456789-_", min_size=1, max_size=63)
NAMES = st.lists(LABELS, min_size=1, max_size=8).map(".".join).filter(lambda one: len(one) < 250)
OPT = b"\0" + struct.pack("!HHIH", 41, 4096, 0, 0)


def packet(name="db", kind=1, *, flags=0x0100, counts=(1, 0, 0, 0), more=b"", of=1):
    head = struct.pack("!6H", 7, flags, *counts)
    return head + write_name(name) + struct.pack("!2H", kind, of) + more


def counts(answer):
    return struct.unpack_from("!4H", answer, 4)


def code(answer):
    return Code(answer[3] & 0xF)


@given(NAMES)
def test_a_name_is_read_as_it_was_written(name):
    assert (name, len(write_name(name))) == read_name(write_name(name), 0)


@given(NAMES, st.sampled_from([1, 28, 33, 255]), st.randoms())
def test_a_question_comes_back_letter_for_letter(name, kind, chance):
    """Some resolvers mix upper and lower case, so that nobody can guess it."""
    mixed = "".join(chance.choice((one, one.upper())) for one in name)
    query = read_query(packet(mixed, kind))
    answer = write_answer(query, Answer(), 512)
    assert (name, kind) == (query.name, query.type)
    assert packet(mixed, kind)[12:] == answer[12:]


@given(st.binary(max_size=600))
def test_whatever_comes_is_read_refused_or_dropped(junk):
    for each in (junk, packet()[:12] + junk):
        dropped, refusal = False, b""
        try:
            read_query(each)
        except NotAQueryError:
            dropped = True
        except BadQueryError as error:
            refusal = error.response
        assert dropped == (len(each) < 12 or bool(each[2] & 0x80))
        assert not refusal or (each[:2] == refusal[:2] and refusal[2] & 0x80)


@pytest.mark.parametrize("seed", range(20))
def test_a_packet_with_wrong_bytes_does_no_harm(seed):
    chance = Random(seed)
    for _ in range(200):
        broken = bytearray(packet("tasks.db.shop.swarm", counts=(1, 0, 0, 1), more=OPT))
        for _ in range(chance.randint(1, 4)):
            broken[chance.randrange(len(broken))] = chance.randrange(256)
        try:
            query = read_query(bytes(broken[: chance.randint(0, len(broken))]))
        except (NotAQueryError, BadQueryError):
            continue
        assert len(write_answer(query, Answer(Code.NXDOMAIN), 512)) <= 512


@pytest.mark.parametrize(
    ("odd", "expected"),
    [
        (packet(flags=0x2800), Code.NOTIMP),  # an update
        (packet(counts=(0, 0, 0, 0)), Code.FORMERR),
        (packet(counts=(2, 0, 0, 0)), Code.FORMERR),
        (packet()[:-1], Code.FORMERR),
        (packet()[:12] + b"\xc0\x0c\0\1\0\1", Code.FORMERR),  # a name that points to itself
        (packet(counts=(1, 0, 0, 2), more=OPT * 2), Code.FORMERR),
        (packet(counts=(1, 0, 0, 1)), Code.FORMERR),  # it says more than there is
    ],
)
def test_what_cannot_be_answered_is_refused_with_the_reason(odd, expected):
    with pytest.raises(BadQueryError) as refused:
        read_query(odd)
    assert expected == code(refused.value.response)


def test_an_unknown_version_of_edns_is_refused_in_ours():
    later = b"\0" + struct.pack("!HHIH", 41, 4096, 1 << 16, 0)
    with pytest.raises(BadQueryError) as refused:
        read_query(packet(counts=(1, 0, 0, 1), more=later))
    *_, extended, _ = struct.unpack("!BHHIH", refused.value.response[-11:])
    assert Code.BADVERS == (extended >> 24) << 4 | code(refused.value.response)


@given(st.integers(0, 300), st.integers(64, 5000), st.booleans())
def test_an_answer_fits_and_says_where_it_does_not_hold_everything(count, room, extended):
    query = read_query(packet(counts=(1, 0, 0, 1), more=OPT) if extended else packet())
    records = [Record(Type.A, bytes([10, 0, n >> 8, n & 255])) for n in range(count)]
    answer = write_answer(query, Answer(records=records), room, 2)
    assert len(answer) <= room
    assert (counts(answer)[1] < count) == bool(answer[2] & 0x02)
    assert extended == bool(counts(answer)[3])


def test_further_records_are_left_out_without_a_word():
    query = read_query(packet("_http._tcp.db", Type.SRV))
    ports = [Record(Type.SRV, struct.pack("!3H", 0, 0, 80) + write_name("1.db.swarm"))]
    extra = [Record(Type.A, bytes(4), "1.db.swarm")]
    whole = write_answer(query, Answer(records=ports, additional=extra), MAX_TCP_BYTES)
    small = write_answer(query, Answer(records=ports, additional=extra), len(whole) - 1)
    assert ((1, 1, 0, 1), (1, 1, 0, 0)) == (counts(whole), counts(small))
    assert not small[2] & 0x02


@pytest.mark.parametrize("name", ["a" * 64, "a..b", ".b"])
def test_a_name_that_dns_cannot_say_is_an_error(name):
    with pytest.raises(ValueError, match="is not a name"):
        messages.write_name(name)
