"""The DNS server on loopback, with dnspython as its client and its upstream servers."""

import asyncio
import contextlib
import errno
import socket
from random import Random

import dns.asyncquery
import dns.edns
import dns.flags
import dns.message
import dns.opcode
import dns.rdatatype
import dns.rrset
import pytest
from dns.message import make_query
from dns.rcode import FORMERR, NOERROR, NOTIMP, NXDOMAIN, REFUSED, SERVFAIL

from swarmd.common.clock import SystemClock
from swarmd.state.dns_clients import DnsClient, DnsClients
from swarmd.state.state_dir import StateDir
from tests.fuzz import dns_messages
from tests.fuzz.run import mutations
from tests.support.host.ports import free_port
from workers.names import forwarder, server
from workers.names.resolver import Resolver

pytestmark = pytest.mark.timeout(600)


class Upstream(asyncio.DatagramProtocol):
    """Responds with its own address. If `rcode` is None, it only records queries."""

    def connection_made(self, transport):
        self.transport, self.rcode, self.queries = transport, NOERROR, asyncio.Queue()
        self.address, self.port = transport.get_extra_info("sockname")

    def datagram_received(self, data, client):
        query = dns.message.from_wire(data)
        self.queries.put_nowait((query, client))
        if self.rcode is not None:
            self.respond(query, client, self.rcode)

    def respond(self, query, client, rcode=NOERROR):
        response = dns.message.make_response(query)
        response.set_rcode(rcode)
        if rcode == NOERROR:
            name = query.question[0].name
            response.answer.append(dns.rrset.from_text(name, 5, "IN", "A", self.address))
        self.transport.sendto(response.to_wire(), client)


class Node:
    async def start(self, directory, stack):
        self.stack = stack
        self.first = await self._upstream("127.0.0.2", free_port())
        self.second = await self._upstream("127.0.0.3", self.first.port)
        conf = directory / "resolv.conf"
        conf.write_text("nameserver 127.0.0.2\nnameserver 127.0.0.3\n")
        upstreams = forwarder.Forwarder(
            SystemClock(), Random(0), tuple, file=conf, port=self.first.port
        )
        StateDir(directory).make()
        clients = DnsClients(StateDir(directory))
        self.task_address = clients.register_process(directory / "task", DnsClient("", ["front"]))
        self.resolver = Resolver(dns_messages.CLUSTER, clients, upstreams)
        self.port = (await stack.enter_async_context(server.Server(self.resolver, 0))).port

    async def _upstream(self, *address):
        loop = asyncio.get_running_loop()
        transport, upstream = await loop.create_datagram_endpoint(Upstream, address)
        self.stack.callback(transport.close)
        return upstream

    async def query(self, name, kind="A", at="127.0.0.1", **edns):
        return await dns.asyncquery.udp(make_query(name, kind, **edns), at, 30, self.port)

    async def resolve(self, name, **options):
        return (await self.query(name, **options)).answer[0][0].address

    async def connect(self, address="127.0.0.1"):
        reader, writer = await asyncio.open_connection(address, self.port)
        self.stack.callback(writer.close)
        return reader, writer


@pytest.fixture
async def node(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        node = Node()
        await node.start(tmp_path, stack)
        yield node


async def exchange(connection, *queries):
    """Send the queries over TCP and return the first response."""
    reader, writer = connection
    writer.writelines(query.to_wire(prepend_length=True) for query in queries)
    length = int.from_bytes(await reader.readexactly(2))
    return dns.message.from_wire(await reader.readexactly(length))


@pytest.fixture
def occupy_ports(node, monkeypatch):
    """Make another socket take each of the next random ports for the other protocol."""
    bind = socket.socket.bind

    def occupy(count):
        def bind_and_occupy(listener, address):
            nonlocal count
            bind(listener, address)
            if address == ("", 0) and count > 0:
                count -= 1
                (kind,) = {socket.SOCK_STREAM, socket.SOCK_DGRAM} - {listener.type}
                other = node.stack.enter_context(socket.socket(type=kind))
                with contextlib.suppress(OSError):  # the port is already in use
                    bind(other, listener.getsockname())

        monkeypatch.setattr(socket.socket, "bind", bind_and_occupy)

    return occupy


async def test_random_port_is_free_for_both_protocols(node, occupy_ports):
    occupy_ports(5)
    async with server.Server(node.resolver, node.port) as second:
        assert node.port != second.port
        node.port = second.port
        assert (await node.query("web.swarm")).answer
        assert (await exchange(await node.connect(), make_query("web.swarm", "A"))).answer


async def test_search_for_a_random_port_is_bounded(node, occupy_ports):
    occupy_ports(10_000)
    with pytest.raises(OSError, match=f"Stop the program that uses port {node.port}") as error:
        await node.stack.enter_async_context(server.Server(node.resolver, node.port))
    assert errno.EADDRINUSE == error.value.errno


def test_codec_agrees_with_dnspython():
    for data in mutations(dns_messages.SEEDS, 2000):
        dns_messages.check(data)


async def test_second_server_is_used_only_if_the_first_fails(node, monkeypatch):
    monkeypatch.setattr(forwarder, "_NEXT_SERVER_SECONDS", 600)
    assert node.first.address == await node.resolve("a.test")
    assert node.second.queries.empty()
    node.first.rcode = SERVFAIL
    assert node.second.address == await node.resolve("b.test")
    node.second.rcode = SERVFAIL
    assert SERVFAIL == (await node.query("c.test")).rcode()


async def test_unresponsive_server_is_not_waited_for_until_it_recovers(node, monkeypatch):
    node.first.rcode = None
    assert node.second.address == await node.resolve("a.test")
    while "loop-" not in str((await node.first.queries.get())[0]):
        pass
    monkeypatch.setattr(forwarder, "_NEXT_SERVER_SECONDS", 600)
    lookup = asyncio.create_task(node.resolve("b.test"))
    while "b.test" not in str((await node.second.queries.get())[0]):
        pass
    assert node.first.queries.qsize() <= 2, "the first server was retried before the second"
    assert node.second.address == await lookup
    node.first.rcode = NOERROR
    await node.resolve("c.test")
    assert node.first.address == await node.resolve("d.test")


async def test_slow_private_server_overrules_public_nxdomain(node, monkeypatch):
    monkeypatch.setattr(forwarder, "_UNRESPONSIVE_SECONDS", 600)
    node.first.rcode, node.second.rcode = None, NXDOMAIN
    lookup = asyncio.create_task(node.resolve("intranet.test"))
    await node.second.queries.get()
    await node.resolve("web.swarm")  # a round trip, so that the NXDOMAIN has been processed
    node.first.respond(*await node.first.queries.get())
    assert node.first.address == await lookup


@pytest.mark.parametrize(
    ("difference", "lookups"),
    [
        ({}, 1),
        ({"want_dnssec": True}, 2),
        ({"payload": 4096}, 2),
        ({"flags": dns.flags.RD | dns.flags.AD}, 2),
        ({"options": [dns.edns.ECSOption("192.0.2.0", 24)]}, 2),
    ],
)
async def test_only_equivalent_queries_share_a_lookup(node, difference, lookups):
    await asyncio.gather(
        node.query("a.test", use_edns=0), node.query("A.test", use_edns=0, **difference)
    )
    assert lookups == node.first.queries.qsize()


@pytest.mark.parametrize(
    ("name", "kind", "rcode"),
    [
        ("missing.swarm", "A", NXDOMAIN),
        ("_tcp.missing.swarm", "SRV", NXDOMAIN),
        ("web.swarm", "AAAA", NOERROR),
        ("_tcp.web.swarm", "SRV", NOERROR),
        ("_tcp.web.swarm", "A", NOERROR),
        (r"_a\000._tcp.web.swarm", "SRV", NOERROR),
    ],
)
async def test_negative_response_has_the_soa_of_the_zone(node, name, kind, rcode):
    response = await node.query(name, kind, want_dnssec=True)
    assert (rcode, [], dns.flags.DO) == (response.rcode(), response.answer, response.ednsflags)
    (soa,) = (await node.query("swarm", "SOA")).answer
    assert (dns.rdatatype.SOA, [soa]) == (soa.rdtype, response.authority)


async def test_error_responses_keep_the_opt_record(node):
    status, empty = (make_query("web.swarm", "A", use_edns=0) for _ in range(2))
    status.set_opcode(dns.opcode.STATUS)
    empty.question.clear()
    for query, rcode in ((status, NOTIMP), (empty, FORMERR)):
        response = await exchange(await node.connect(), query)
        assert (rcode, 0) == (response.rcode(), response.edns)


async def test_oversized_query_is_rejected(node):
    assert FORMERR == (await node.query("a.test", payload=4096, pad=3000)).rcode()


async def test_slow_tcp_query_does_not_delay_the_next(node):
    def hold(_, writer):
        node.stack.callback(writer.close)

    unresponsive = await asyncio.start_server(hold, node.first.address, node.first.port)
    node.stack.callback(unresponsive.close)
    slow, local = make_query("a.test", "A"), make_query("web.swarm", "A")
    assert local.is_response(await exchange(await node.connect(), slow, local))


async def test_idle_connections_evict_only_their_own_client(node):
    other = await node.connect(node.task_address)
    idle = [await node.connect(f"127.0.1.{index + 1}") for index in range(200)]
    assert b"" == await idle[0][0].read()
    for connection in (other, await node.connect()):
        assert (await exchange(connection, make_query("web.swarm", "A"))).answer


async def test_incomplete_tcp_query_times_out(node, monkeypatch):
    monkeypatch.setattr(server, "_IDLE_SECONDS", 0.05)
    reader, writer = await node.connect()
    writer.write(b"\0\x20abc")
    assert b"" == await reader.read()


async def test_client_over_budget_is_refused_while_others_are_served(node):
    node.first.rcode = node.second.rcode = None
    packet = make_query("slow.test", "A").to_wire()
    pending = asyncio.gather(
        *(
            node.resolver.answer(packet, "127.0.0.1", "127.0.0.1", False)
            for _ in range(forwarder.FORWARDED_QUERIES.per_client)
        )
    )
    delayed = await node.first.queries.get()
    assert REFUSED == (await node.query("a.test")).rcode()
    assert "10.1.0.1" == await node.resolve("web.swarm")
    node.first.rcode = NOERROR
    assert node.first.address == await node.resolve("a.test", at=node.task_address)
    node.first.respond(*delayed)
    await pending
    assert node.first.address == await node.resolve("a.test")


async def test_queries_from_internal_networks_are_not_forwarded(node, tmp_path):
    client = DnsClient("", ["front"], is_internal=True)
    address = DnsClients(StateDir(tmp_path)).register_process(tmp_path / "internal", client)
    assert SERVFAIL == (await node.query("a.test", at=address)).rcode()
    assert "10.1.0.1" == await node.resolve("web", at=address)
    assert node.first.queries.empty()


async def test_identical_queries_for_different_servers_are_not_shared(node, tmp_path, monkeypatch):
    monkeypatch.setattr(forwarder, "_NEXT_SERVER_SECONDS", 600)
    node.first.rcode = None
    default = asyncio.create_task(node.resolve("a.test"))
    pending = await node.first.queries.get()
    # A loopback server stands for the client's own address.
    client = DnsClient(servers=["127.0.0.1"])
    DnsClients(StateDir(tmp_path)).register(tmp_path / "own", client, [node.second.address])
    response = await dns.asyncquery.udp(
        make_query("a.test", "A"), "127.0.0.1", 30, node.port, source=node.second.address
    )
    assert node.second.address == response.answer[0][0].address
    node.first.respond(*pending)
    assert node.first.address == await default
