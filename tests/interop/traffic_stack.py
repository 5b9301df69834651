"""A stack of host processes and containers that call each other by name, and a client for it.

with generate_traffic(client, path, [node.host.address], CLIENT_ADDRESS_PATH) as traffic:
    traffic.counts    # occurrences of each client address or error
"""

import contextlib
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.network.networks import Host

CLIENT_ADDRESS_PATH = "/cgi-bin/who"
"""Responds with the client's IP address."""
RELAY_PATH = "/cgi-bin/through"
"""Calls the other service by name, then responds with the client's IP address."""
SECOND_ADDRESS = "10.0.0.201"
"""An additional address of one node. Port 8081 is published only on this address."""

STACK = f"""
services:
  web:
    image: host
    user: root
    command: ["{sys.executable}", WEB]
    networks: [front]
    ports: ["8080:80", "{SECOND_ADDRESS}:8081:80"]
    healthcheck:
      test: busybox wget -qO- "http://127.0.0.1:$$PORT{CLIENT_ADDRESS_PATH}"
      interval: 1s
    deploy:
      replicas: 4
      labels: {{swarmd.port: auto}}
  pages:
    image: busybox
    command:
      - sh
      - -c
      - |
        mkdir -p /w/cgi-bin; cd /w/cgi-bin
        echo '#!/bin/sh' | tee who >through
        echo 'echo; echo $$REMOTE_ADDR' >>who
        echo 'echo; wget -qO- http://web{CLIENT_ADDRESS_PATH} >&2 &&' >>through
        echo 'echo $$REMOTE_ADDR || echo no web' >>through
        chmod +x *; exec httpd -f -h /w
    networks: [front]
    ports: ["7000:80"]
    stop_grace_period: 1s
    deploy: {{replicas: 3}}
networks:
  front: {{}}
"""
_WEB = f"""
import http.server, os, signal, threading, urllib.request

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.client_address[0]
        if self.path == "{RELAY_PATH}":
            try:
                urllib.request.urlopen("http://pages{CLIENT_ADDRESS_PATH}", timeout=8).read()
            except OSError as error:
                body = "no pages: " + repr(error)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())

class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 100
    daemon_threads = False  # finish active requests on shutdown

server = Server(("0.0.0.0", int(os.environ["PORT"])), Handler)
stop = threading.Thread(target=server.shutdown)
signal.signal(signal.SIGTERM, lambda *_: stop.start())
server.serve_forever()
server.server_close()
"""
_CLIENT = """
import json, socket, sys, time
path, *nodes = sys.argv[1:]
iteration = 0
while True:
    for port in (8080, 7000):
        node, start = nodes[iteration % len(nodes)], time.monotonic()
        try:
            with socket.create_connection((node, port), 10) as sock:
                sock.sendall(f"GET {path} HTTP/1.0\\r\\n\\r\\n".encode())
                response = b"".join(iter(lambda: sock.recv(1000), b"")).decode()
                response = response.replace("\\r", "").partition("\\n\\n")[2].strip()
                response = response.removeprefix("[::ffff:").removesuffix("]")
        except OSError as error:
            response = repr(error)
        print(json.dumps([node, port, response, time.monotonic() - start]), flush=True)
    iteration += 1
    time.sleep(0.01)
"""


def write_compose_file(directory: Path) -> Path:
    """Write the Compose file and its web server script, and return the Compose file's path."""
    program, file = directory / "web.py", directory / "compose.yaml"
    program.write_text(_WEB)
    file.write_text(STACK.replace("WEB", str(program)))
    return file


class TrafficLog:
    """The responses recorded by a running client."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @property
    def responses(self) -> list[tuple[str, str, str, float]]:
        """The node, port, response and duration of each request."""
        return [tuple(json.loads(line)) for line in self._path.read_text().splitlines(True)[:-1]]

    @property
    def counts(self) -> Counter[str]:
        return Counter(response for _, _, response, _ in self.responses)


@contextlib.contextmanager
def generate_traffic(
    client: Host, output: Path, nodes: Sequence[str], path: str
) -> Iterator[TrafficLog]:
    """Send requests to both published ports of each node in rotation until the block exits."""
    with output.open("w") as file:
        command = client.enter(sys.executable, "-c", _CLIENT, path, *nodes)
        process = subprocess.Popen(command, stdout=file)
    try:
        yield TrafficLog(output)
    finally:
        process.kill()
        process.wait()
