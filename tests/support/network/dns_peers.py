"""A DNS client and an upstream DNS server that run in another network namespace."""

import contextlib
import socket
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor

import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
import dns.rrset

from tests.support.host.namespaces import enter_network_namespace

EXTERNAL_NAME = "outside.test"


def call_in(namespace, function, *args):
    with ThreadPoolExecutor(1, initializer=enter_network_namespace, initargs=[namespace]) as pool:
        return pool.submit(function, *args).result()


def query(namespace, name, kind="A", server="127.0.0.11", *, tcp=False, seconds=30):
    """Return the records of the answer as text."""
    send = dns.query.tcp if tcp else dns.query.udp
    response = call_in(namespace, send, dns.message.make_query(name, kind), server, seconds)
    return [record.to_text() for records in response.answer for record in records]


@contextlib.contextmanager
def upstream(namespace, address, answer):
    """Serve UDP at `address`. Only EXTERNAL_NAME exists, and it resolves to `answer`."""

    def respond(request: tuple[bytes, socket.socket], client, _server):
        response = dns.message.make_response(dns.message.from_wire(request[0]), True)
        (question,) = response.question
        if question.name.to_text() != f"{EXTERNAL_NAME}.":
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == dns.rdatatype.A:
            response.answer.append(dns.rrset.from_text(question.name, 1, "IN", "A", answer))
        request[1].sendto(response.to_wire(), client)

    with call_in(namespace, socketserver.UDPServer, (address, 53), respond) as server:
        threading.Thread(target=server.serve_forever, args=[0.1]).start()
        try:
            yield
        finally:
            server.shutdown()
