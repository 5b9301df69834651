"""The subset of the DNS wire format that swarmd needs (RFC 1035, 2782 and 6891).

Names are lowercase and have no trailing dot. Responses repeat the question byte for byte, because
some resolvers randomize its case and reject a response that does not match.
"""

import contextlib
import enum
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

_HEADER: Final = struct.Struct("!6H")
_RECORD_FIELDS: Final = struct.Struct("!HHIH")  # type, class, time to live, length
_RESPONSE, _AUTHORITATIVE, _TRUNCATED, _RECURSION_DESIRED = 0x8000, 0x0400, 0x0200, 0x0100
_RECURSION_AVAILABLE, _AUTHENTIC_DATA, _CHECKING_DISABLED = 0x0080, 0x0020, 0x0010
_DNSSEC_OK: Final = 0x8000
_OPCODE: Final = 0x7800
_POINTER: Final = 0xC0
_QUESTION_POINTER: Final = b"\xc0\x0c"
_MAX_LABEL_BYTES: Final = 63
_MAX_NAME_BYTES: Final = 255
_CLASS_IN: Final = 1
_MIN_UDP_BYTES: Final = 512
MAX_UDP_BYTES: Final = 1232  # avoids fragmentation on practically every network
MAX_TCP_BYTES: Final = 65535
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
    """A response code. The bits above the lowest four go in the OPT record."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


class NotAQueryError(Exception):
    """The packet is not a query and must not be answered."""


class BadQueryError(Exception):
    """The query is invalid or unsupported. `response` is the error packet to send."""

    def __init__(self, response: bytes) -> None:
        super().__init__("invalid or unsupported DNS query")
        self.response = response


@dataclass(frozen=True, slots=True)
class Query:
    """A parsed query. `question` is the raw question section, including type and class."""

    id: int
    flags: int
    name: str
    type: int
    is_class_in: bool
    question: bytes
    has_edns: bool = False
    udp_size: int = _MIN_UDP_BYTES  # the largest UDP response that the client accepts
    dnssec_ok: bool = False
    records: bytes = b""  # everything after the question, such as the OPT record

    @property
    def key(self) -> tuple[bytes, bytes, int, bytes]:
        """Identify queries that can share one upstream response.

        The response depends on the whole OPT record: UDP size, DO bit, cookie and client subnet.
        """
        flags = self.flags & (_RECURSION_DESIRED | _AUTHENTIC_DATA | _CHECKING_DISABLED)
        return self.question[:-4].lower(), self.question[-4:], flags, self.records


@dataclass(frozen=True, slots=True)
class Record:
    """A resource record. An empty `name` refers to the name in the question."""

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
    """Parse a query. Raises NotAQueryError to drop the packet, or BadQueryError to reject it."""
    if len(packet) < _HEADER.size:
        raise NotAQueryError
    query_id, flags, questions, *record_counts = _HEADER.unpack_from(packet)
    if flags & _RESPONSE:
        raise NotAQueryError
    # An error response repeats as much of the query as could be parsed (RFC 6891, section 7).
    query, code = Query(query_id, flags, "", 0, is_class_in=False, question=b""), Code.FORMERR
    with contextlib.suppress(ValueError, struct.error):
        end = _HEADER.size
        if questions == 1:
            name, end = read_name(packet, end)
            kind, query_class = struct.unpack_from("!2H", packet, end)
            end += 4
            question = packet[_HEADER.size : end]
            query = Query(
                query_id,
                flags,
                name,
                kind,
                query_class == _CLASS_IN,
                question,
                records=packet[end:],
            )
        else:
            for _ in range(questions):
                end = _skip_name(packet, end) + 4
        version = 0
        for is_valid, size, ttl in _opt_records(packet, end, *record_counts):
            is_duplicate, version = query.has_edns, ttl >> 16 & 0xFF
            udp_size, dnssec_ok = max(_MIN_UDP_BYTES, size), bool(ttl & _DNSSEC_OK)
            query = replace(query, has_edns=True, udp_size=udp_size, dnssec_ok=dnssec_ok)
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
    """Encode a response within `max_bytes`, and mark it as truncated if answers do not fit."""
    flags = _RESPONSE | _RECURSION_AVAILABLE | answer.code & 0xF
    if answer.code in (Code.NOERROR, Code.NXDOMAIN):
        flags |= _AUTHORITATIVE
    flags |= query.flags & (_OPCODE | _RECURSION_DESIRED | _CHECKING_DISABLED)
    options = _pack_opt_record(answer.code, query.dnssec_ok) if query.has_edns else b""
    remaining = max_bytes - _HEADER.size - len(query.question) - len(options)
    records, remaining = _pack_records(answer.records, ttl, remaining)
    if len(records) < len(answer.records):
        flags |= _TRUNCATED
        remaining = 0
    authority, remaining = _pack_records(answer.authority, ttl, remaining)
    additional, _ = _pack_records(answer.additional, ttl, remaining)
    counts = (bool(query.question), len(records), len(authority), len(additional) + bool(options))
    header = _HEADER.pack(query.id, flags, *counts)
    return b"".join((header, query.question, *records, *authority, *additional, options))


def write_error(query: Query, code: Code) -> bytes:
    """Encode a response that has an error code and no records."""
    return write_answer(query, Answer(code), _MIN_UDP_BYTES)


def write_name(name: str) -> bytes:
    """Encode a domain name. Raises ValueError if it is invalid."""
    labels = [label.encode() for label in name.split(".")] if name else []
    if not all(0 < len(label) <= _MAX_LABEL_BYTES for label in labels):
        raise ValueError(f"{name} is not a valid domain name")
    encoded = b"".join(bytes([len(label)]) + label for label in labels) + b"\0"
    if len(encoded) > _MAX_NAME_BYTES:
        raise ValueError(f"{name} is too long")
    return encoded


def read_name(packet: bytes, start: int) -> tuple[str, int]:
    """Return a name and its end offset. Raises ValueError if it is truncated or compressed."""
    labels: list[str] = []
    offset = start
    while True:
        if offset >= len(packet) or offset - start >= _MAX_NAME_BYTES:
            raise ValueError(offset)
        length = packet[offset]
        if length > _MAX_LABEL_BYTES:
            raise ValueError(length)
        offset += 1
        if not length:
            return ".".join(labels), offset
        # Escape dots inside a label, so that they are not mistaken for separators.
        label = packet[offset : offset + length].replace(b".", b"\\.")
        labels.append(label.lower().decode("latin-1"))  # only ASCII is case-insensitive
        offset += length


def _pack_records(records: Sequence[Record], ttl: int, remaining: int) -> tuple[list[bytes], int]:
    """Encode as many records as fit, and return them with the number of bytes left."""
    encoded = []
    for record in records:
        owner = write_name(record.name) if record.name else _QUESTION_POINTER
        data = record.data
        packed = owner + _RECORD_FIELDS.pack(record.type, _CLASS_IN, ttl, len(data)) + data
        if len(packed) > remaining:
            break
        remaining -= len(packed)
        encoded.append(packed)
    return encoded, remaining


def _opt_records(
    packet: bytes, offset: int, answers: int, authority: int, additional: int
) -> Iterator[tuple[bool, int, int]]:
    """Yield the validity, UDP size and TTL field of each OPT record.

    Raises ValueError or struct.error if any record is truncated.
    """
    for index in range(answers + authority + additional):
        start, offset = offset, _skip_name(packet, offset)
        kind, size, ttl, length = _RECORD_FIELDS.unpack_from(packet, offset)
        if kind == Type.OPT:  # must have the root name and be in the additional section
            yield not packet[start] and index >= answers + authority, size, ttl
        offset += _RECORD_FIELDS.size + length
        if offset > len(packet):
            raise ValueError(offset)


def _skip_name(packet: bytes, offset: int) -> int:
    while offset < len(packet):
        length = packet[offset]
        if length >= _POINTER:
            return offset + 2
        if length > _MAX_LABEL_BYTES:
            break
        offset += 1 + length
        if not length:
            return offset
    raise ValueError(offset)


def _pack_opt_record(code: int, dnssec_ok: bool) -> bytes:
    ttl = (code >> 4) << 24 | (_DNSSEC_OK if dnssec_ok else 0)
    return b"\0" + _RECORD_FIELDS.pack(Type.OPT, MAX_UDP_BYTES, ttl, 0)
