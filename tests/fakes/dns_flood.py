"""Exhaust one client's DNS budgets: python dns_flood.py SERVER UPSTREAM

Acts as an unresponsive upstream server. Prints a line once a query is refused, then keeps its
connections open until it is killed.
"""

import contextlib
import signal
import socket
import sys

import dns.message
import dns.rcode


def flood(server: str, upstream: str) -> None:
    silent, udp = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
    silent.bind((upstream, 53))
    udp.connect((server, 53))
    udp.settimeout(30)
    connections = [socket.create_connection((server, 53)) for _ in range(600)]
    for connection in connections:
        with contextlib.suppress(ConnectionError):
            connection.send(b"\x08\0" + bytes(2000))
    external = dns.message.make_query("0000.test", "A", payload=4096, pad=2000).to_wire()
    local = dns.message.make_query("swarm", "SOA").to_wire()
    refused = 0
    for index in range(5000):
        udp.send(external[:13] + b"%04d" % index + external[17:])
        if index % 20 == 0:  # wait for the server, so that the kernel drops nothing
            udp.send(local)
            while rcode := udp.recv(512)[3] & 0xF:
                refused += rcode == dns.rcode.REFUSED
    assert refused
    sys.stdout.write("refused\n")
    sys.stdout.flush()
    signal.pause()


if __name__ == "__main__":
    flood(*sys.argv[1:])
