"""DNS messages, as far as a server of few names needs them (pure): RFC 1035, 2782 and 6891.

    query = read_query(packet)                     # raises BadQueryError, with the answer to give
    packet = write_answer(query, Answer(…), room)  # what does not fit is left out, and that is said

Names are lower case here, without the last dot. What asks is echoed byte for byte: some resolvers
mix upper and lower case, and take no answer that does not have theirs.
"""

import contextlib
import enum
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

_HEADER: Final = struct.Struct("!6H")
_AFTER_NAME: Final = struct.Struct("!HHIH")  # type, class, time to live, length
_IS_ANSWER, _AUTHORITATIVE, _TRUNCATED, _ASKED_TO_RECUR = 0x8000, 0x0400, 0x0200, 0x0100
_RECURS, _AUTHENTIC_DATA, _CHECKING_OFF = 0x0080, 0x0020, 0x0010
_DNSSEC_OK: Final = 0x8000
_OPCODE: Final = 0x7800
_POINTER: Final = 0xC0
_TO_QUESTION: Final = b"\xc0\x0c"
_LONGEST_LABEL: Final = 63
_LONGEST_NAME: Final = 255
_INTERNET: Final = 1
_LEAST_ROOM: Final = 512
MAX_UDP_BYTES: Final = 1232  # for UDP: what passes any network in one piece
MAX_TCP_BYTES: Final = 65535  # by TCP
MAX_QUERY_BYTES: Final = 2048


class Type(enum.IntEnum):
    A = 1
    SOA = 6
    PTR = 12
    AAAA = 28
    SRV = 33
    OPT = 41
    ANY = 255


class Code(enum.IntEnum):
    """How it went; from 16 on, part of it is in the OPT record."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


class NotAQueryError(Exception):
    """Whoever sent it waits for no answer, or is not to get one."""


class BadQueryError(Exception):
    """`answer` is the packet that says so."""

    def __init__(self, answer: bytes) -> None:
        super().__init__("a query that cannot be answered")
        self.response = answer


@dataclass(frozen=True, slots=True)
class Query:
    """One question. `echo` is how it stood in the packet, type and class too."""

    id: int
    flags: int
    name: str
    type: int
    is_class_in: bool
    question: bytes
    has_edns: bool = False
    udp_size: int = _LEAST_ROOM  # for an answer by UDP
    dnssec_ok: bool = False
    records: bytes = b""  # everything after the question, such as the OPT record

    @property
    def key(self) -> tuple[bytes, bytes, int, bytes]:
        """Identify queries that can share one upstream response.

        The response depends on the whole OPT record: UDP size, DO bit, cookie and client subnet.
        """
        flags = self.flags & (_ASKED_TO_RECUR | _AUTHENTIC_DATA | _CHECKING_OFF)
        return self.question[:-4].lower(), self.question[-4:], flags, self.records


@dataclass(frozen=True, slots=True)
class Record:
    """One of an answer; `name` is empty for the name that was asked."""

    type: Type
    data: bytes
    name: str = ""


@dataclass(frozen=True, slots=True)
class Answer:
    code: Code = Code.NOERROR
    records: Sequence[Record] = ()
    additional: Sequence[Record] = field(default=())
    authority: Sequence[Record] = ()


def read_query(packet: bytes) -> Query:
    """Raises NotAQueryError for what is to be dropped, BadQueryError for what is to be refused."""
    if len(packet) < _HEADER.size:
        raise NotAQueryError
    number, flags, questions, *others = _HEADER.unpack_from(packet)
    if flags & _IS_ANSWER:
        raise NotAQueryError
    # An error response repeats as much of the query as could be parsed (RFC 6891, section 7).
    query, code = Query(number, flags, "", 0, is_class_in=False, question=b""), Code.FORMERR
    with contextlib.suppress(ValueError, struct.error):
        end = _HEADER.size
        if questions == 1:
            name, end = read_name(packet, end)
            kind, of = struct.unpack_from("!2H", packet, end)
            end += 4
            echo = packet[_HEADER.size : end]
            query = Query(number, flags, name, kind, of == _INTERNET, echo, records=packet[end:])
        else:
            for _ in range(questions):
                end = _skip_name(packet, end) + 4
        version = 0
        for is_valid, size, ttl in _opt_records(packet, end, *others):
            is_duplicate, version = query.has_edns, ttl >> 16 & 0xFF
            room, dnssec_ok = max(_LEAST_ROOM, size), bool(ttl & _DNSSEC_OK)
            query = replace(query, has_edns=True, udp_size=room, dnssec_ok=dnssec_ok)
            if is_duplicate or not is_valid:
                raise ValueError("invalid OPT record")
        if questions == 1 and len(packet) <= MAX_QUERY_BYTES:
            code = Code.BADVERS if version else Code.NOERROR
    if flags & _OPCODE:
        code = Code.NOTIMP
    if code != Code.NOERROR:
        raise BadQueryError(write_error(query, code))
    return query


def write_answer(query: Query, answer: Answer, max_bytes: int, ttl: int = 0) -> bytes:
    """In at most `room` bytes. Each record may be kept for that many seconds."""
    flags = _IS_ANSWER | _RECURS | answer.code & 0xF
    if answer.code in (Code.NOERROR, Code.NXDOMAIN):
        flags |= _AUTHORITATIVE
    flags |= query.flags & (_OPCODE | _ASKED_TO_RECUR | _CHECKING_OFF)
    options = _own_options(answer.code, query.dnssec_ok) if query.has_edns else b""
    left = max_bytes - _HEADER.size - len(query.question) - len(options)
    records, left = _fitting(answer.records, ttl, left)
    if len(records) < len(answer.records):
        flags |= _TRUNCATED
        left = 0
    authority, left = _fitting(answer.authority, ttl, left)
    extra, _ = _fitting(answer.additional, ttl, left)
    counts = (bool(query.question), len(records), len(authority), len(extra) + bool(options))
    header = _HEADER.pack(query.id, flags, *counts)
    return b"".join((header, query.question, *records, *authority, *extra, options))


def write_error(query: Query, code: Code) -> bytes:
    """An answer that has no records."""
    return write_answer(query, Answer(code), _LEAST_ROOM)


def write_name(name: str) -> bytes:
    """Raises ValueError for one that DNS cannot say."""
    labels = [label.encode() for label in name.split(".")] if name else []
    if not all(0 < len(label) <= _LONGEST_LABEL for label in labels):
        raise ValueError(f"{name} is not a name")
    found = b"".join(bytes([len(label)]) + label for label in labels) + b"\0"
    if len(found) > _LONGEST_NAME:
        raise ValueError(f"{name} is too long")
    return found


def read_name(packet: bytes, start: int) -> tuple[str, int]:
    """A name, and where it ends; raises ValueError, for one that is cut off or points elsewhere."""
    labels: list[str] = []
    place = start
    while True:
        if place >= len(packet) or place - start >= _LONGEST_NAME:
            raise ValueError(place)
        length = packet[place]
        if length > _LONGEST_LABEL:
            raise ValueError(length)
        place += 1
        if not length:
            return ".".join(labels), place
        # A dot within a label is none between two: no name of ours has one.
        label = packet[place : place + length].replace(b".", b"\\.")
        labels.append(label.lower().decode("latin-1"))  # only ASCII is case-insensitive
        place += length


def _fitting(records: Sequence[Record], seconds: int, room: int) -> tuple[list[bytes], int]:
    """As many as there is room for, and the room that is left."""
    found = []
    for record in records:
        owner = write_name(record.name) if record.name else _TO_QUESTION
        data = record.data
        one = owner + _AFTER_NAME.pack(record.type, _INTERNET, seconds, len(data)) + data
        if len(one) > room:
            break
        room -= len(one)
        found.append(one)
    return found, room


def _opt_records(
    packet: bytes, offset: int, answers: int, authority: int, additional: int
) -> Iterator[tuple[bool, int, int]]:
    """Yield the validity, UDP size and TTL field of each OPT record.

    Raises ValueError or struct.error if any record is truncated.
    """
    for index in range(answers + authority + additional):
        start, offset = offset, _skip_name(packet, offset)
        kind, size, ttl, length = _AFTER_NAME.unpack_from(packet, offset)
        if kind == Type.OPT:  # must have the root name and be in the additional section
            yield not packet[start] and index >= answers + authority, size, ttl
        offset += _AFTER_NAME.size + length
        if offset > len(packet):
            raise ValueError(offset)


def _skip_name(packet: bytes, place: int) -> int:
    while place < len(packet):
        length = packet[place]
        if length >= _POINTER:
            return place + 2
        if length > _LONGEST_LABEL:
            break
        place += 1 + length
        if not length:
            return place
    raise ValueError(place)


def _own_options(code: int, dnssec_ok: bool) -> bytes:
    ttl = (code >> 4) << 24 | (_DNSSEC_OK if dnssec_ok else 0)
    return b"\0" + _AFTER_NAME.pack(Type.OPT, MAX_UDP_BYTES, ttl, 0)
