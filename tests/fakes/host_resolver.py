"""A UDP DNS server that acts as a host's resolver: python host_resolver.py ADDRESS [UPSTREAM]

It resolves every name to 192.0.2.1, or forwards all queries if UPSTREAM is given.
"""

import socket
import sys

from workers.names.messages import Answer, Record, Type, read_query, write_answer


def serve(address: str, upstream: str = "") -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        clients = {}
        while True:
            packet, client = server.recvfrom(4096)
            if not upstream:
                answer = Answer(records=[Record(Type.A, socket.inet_aton("192.0.2.1"))])
                server.sendto(write_answer(read_query(packet), answer, 512), client)
            elif packet[2] & 0x80:
                server.sendto(packet, clients.pop(packet[:2], client))
            else:
                clients[packet[:2]] = client
                server.sendto(packet, (upstream, 53))


if __name__ == "__main__":
    serve(*sys.argv[1:])
