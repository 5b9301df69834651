"""Property tests and edge cases for the DNS wire format."""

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
NAMES = st.lists(LABELS, min_size=1, max_size=8).map(".".join).filter(lambda name: len(name) < 250)
OPT = b"\0" + struct.pack("!HHIH", 41, 4096, 0, 0)


def packet(name="db", kind=1, *, flags=0x0100, counts=(1, 0, 0, 0), records=b"", query_class=1):
    head = struct.pack("!6H", 7, flags, *counts)
    return head + write_name(name) + struct.pack("!2H", kind, query_class) + records


def counts(answer):
    return struct.unpack_from("!4H", answer, 4)


def code(answer):
    return Code(answer[3] & 0xF)


@given(NAMES)
def test_name_round_trip(name):
    assert (name, len(write_name(name))) == read_name(write_name(name), 0)


@given(NAMES, st.sampled_from([1, 28, 33, 255]), st.randoms())
def test_question_is_echoed_with_original_case(name, kind, rng):
    """Some resolvers randomize the case of a name to make spoofing harder."""
    mixed = "".join(rng.choice((letter, letter.upper())) for letter in name)
    query = read_query(packet(mixed, kind))
    answer = write_answer(query, Answer(), 512)
    assert (name, kind) == (query.name, query.type)
    assert packet(mixed, kind)[12:] == answer[12:]


@given(st.binary(max_size=600))
def test_arbitrary_bytes_are_parsed_rejected_or_dropped(junk):
    for data in (junk, packet()[:12] + junk):
        dropped, response = False, b""
        try:
            read_query(data)
        except NotAQueryError:
            dropped = True
        except BadQueryError as error:
            response = error.response
        assert dropped == (len(data) < 12 or bool(data[2] & 0x80))
        assert not response or (data[:2] == response[:2] and response[2] & 0x80)


@pytest.mark.parametrize("seed", range(20))
def test_corrupted_packet_does_not_crash_parser(seed):
    rng = Random(seed)
    for _ in range(200):
        broken = bytearray(packet("tasks.db.shop.swarm", counts=(1, 0, 0, 1), records=OPT))
        for _ in range(rng.randint(1, 4)):
            broken[rng.randrange(len(broken))] = rng.randrange(256)
        try:
            query = read_query(bytes(broken[: rng.randint(0, len(broken))]))
        except (NotAQueryError, BadQueryError):
            continue
        assert len(write_answer(query, Answer(Code.NXDOMAIN), 512)) <= 512


@pytest.mark.parametrize(
    ("invalid", "expected"),
    [
        (packet(flags=0x2800), Code.NOTIMP),  # the UPDATE opcode
        (packet(counts=(0, 0, 0, 0)), Code.FORMERR),
        (packet(counts=(2, 0, 0, 0)), Code.FORMERR),
        (packet()[:-1], Code.FORMERR),
        (packet()[:12] + b"\xc0\x0c\0\1\0\1", Code.FORMERR),  # a name that points to itself
        (packet(counts=(1, 0, 0, 2), records=OPT * 2), Code.FORMERR),
        (packet(counts=(1, 0, 0, 1)), Code.FORMERR),  # the announced record is missing
    ],
)
def test_invalid_query_gets_error_code(invalid, expected):
    with pytest.raises(BadQueryError) as error:
        read_query(invalid)
    assert expected == code(error.value.response)


def test_unknown_edns_version_gets_badvers():
    newer_opt = b"\0" + struct.pack("!HHIH", 41, 4096, 1 << 16, 0)
    with pytest.raises(BadQueryError) as error:
        read_query(packet(counts=(1, 0, 0, 1), records=newer_opt))
    *_, extended, _ = struct.unpack("!BHHIH", error.value.response[-11:])
    assert Code.BADVERS == (extended >> 24) << 4 | code(error.value.response)


@given(st.integers(0, 300), st.integers(64, 5000), st.booleans())
def test_response_fits_size_limit_and_flags_truncation(count, max_bytes, extended):
    query = read_query(packet(counts=(1, 0, 0, 1), records=OPT) if extended else packet())
    records = [Record(Type.A, bytes([10, 0, n >> 8, n & 255])) for n in range(count)]
    answer = write_answer(query, Answer(records=records), max_bytes, 2)
    assert len(answer) <= max_bytes
    assert (counts(answer)[1] < count) == bool(answer[2] & 0x02)
    assert extended == bool(counts(answer)[3])


def test_omitting_additional_records_does_not_flag_truncation():
    query = read_query(packet("_http._tcp.db", Type.SRV))
    ports = [Record(Type.SRV, struct.pack("!3H", 0, 0, 80) + write_name("1.db.swarm"))]
    additional = [Record(Type.A, bytes(4), "1.db.swarm")]
    complete = write_answer(query, Answer(records=ports, additional=additional), MAX_TCP_BYTES)
    small = write_answer(query, Answer(records=ports, additional=additional), len(complete) - 1)
    assert ((1, 1, 0, 1), (1, 1, 0, 0)) == (counts(complete), counts(small))
    assert not small[2] & 0x02


@pytest.mark.parametrize("name", ["a" * 64, "a..b", ".b"])
def test_invalid_name_cannot_be_encoded(name):
    with pytest.raises(ValueError, match="is not a valid domain name"):
        messages.write_name(name)
