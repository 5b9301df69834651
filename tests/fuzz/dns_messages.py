"""Fuzz target: queries are parsed as dnspython parses them, and every response is valid."""

import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.name

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundTask
from swarmd.state.dns_clients import DnsClient
from tests.support.network.dns_server import NODE, network, service
from workers.names import messages
from workers.names.answers import answer_query
from workers.names.exchange import is_response_to
from workers.names.snapshots import Snapshot

CLUSTER = Snapshot(
    FollowResponse(
        networks=[network("front")],
        nodes=[{"id": NODE, "addresses": {"front": "10.1.0.254"}}],
        services=[service("web", "front", ports=[api.PortConfig(target_port=80, publish_mode=1)])],
        tasks=[FoundTask(id="a", service_id="web", slot=1, addresses={"front": "10.1.0.1"})],
    ),
    NODE,
)
_COOKIE = dns.edns.GenericOption(dns.edns.COOKIE, b"12345678")
SEEDS = [
    dns.message.make_query(name, kind, id=7, **edns).to_wire()
    for name, kind in (
        ("tasks.Web", "A"),
        ("_http._tcp.web.swarm", "SRV"),
        ("1.0.1.10.in-addr.arpa", "PTR"),
        ("swarm", "SOA"),
        ("example.test", "HTTPS"),
    )
    for edns in ({}, {"want_dnssec": True, "payload": 4096, "options": [_COOKIE]})
]


def check(data: bytes) -> None:
    try:
        reference = dns.message.from_wire(data)
    except (dns.exception.DNSException, NotImplementedError):
        reference = None  # dnspython is stricter: it also parses record data
    query, wire = _respond(data)
    if not wire:
        assert len(data) < 12 or data[2] & 0x80
        return
    assert len(wire) <= 512
    assert data[:2] == wire[:2]
    # Clear the opcode, because dnspython applies other rules to UPDATE messages.
    response = dns.message.from_wire(wire[:2] + bytes([wire[2] & 0x87]) + wire[3:])
    if query:
        assert is_response_to(wire, data)
    if reference is None:
        return
    if query is None:
        assert not _is_supported(reference, data)
        return
    (question,) = reference.question
    labels = [label.replace(b".", b"\\.") for label in question.name.canonicalize().labels[:-1]]
    assert (b".".join(labels), question.rdtype) == (query.name.encode("latin-1"), query.type)
    assert max(512, reference.payload) == query.udp_size
    assert reference.is_response(response)
    assert reference.edns == response.edns
    assert reference.ednsflags & dns.flags.DO == response.ednsflags


def _respond(data: bytes) -> tuple[messages.Query | None, bytes]:
    try:
        query = messages.read_query(data)
    except messages.NotAQueryError:
        return None, b""
    except messages.BadQueryError as error:
        return None, error.response
    result = answer_query(query, DnsClient("", ["front"]), CLUSTER, list.reverse)
    return query, messages.write_answer(query, result or messages.Answer(), 512)


def _is_supported(query: dns.message.Message, data: bytes) -> bool:
    """Return whether this is a standard query whose question and OPT name are uncompressed."""
    return (
        not data[2] & 0x78
        and len(query.question) == 1
        and query.edns <= 0
        and len(data) <= messages.MAX_QUERY_BYTES
        and data[12:].startswith(query.question[0].name.to_wire())
        and (query.edns < 0 or max(data[12:]) < 0xC0)
    )
