"""A stack of host processes and containers that ask each other by name, and who asks them.

with asking(client, path, [node.host.address], "/cgi-bin/who") as found:
    found.seen                              # whom its parts saw, or what went wrong; how often
"""

import contextlib
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.networks import Host

CLIENT_ADDRESS_PATH = "/cgi-bin/who"
"""Where a part says the address of who asks."""
RELAY_PATH = "/cgi-bin/through"
"""… and first asks the other part, by its name."""
SECOND_ADDRESS = "10.0.0.201"
"""Of one node: port 8081 is open there alone."""

STACK = f"""
services:
  web:
    image: host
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
        echo 'echo; wget -qO- http://web{CLIENT_ADDRESS_PATH} >&2 && echo $$REMOTE_ADDR || echo no web' >>through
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

class Answer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        said = self.client_address[0]
        if self.path == "{RELAY_PATH}":
            try:
                urllib.request.urlopen("http://pages{CLIENT_ADDRESS_PATH}", timeout=8).read()
            except OSError as error:
                said = "no pages: " + repr(error)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(said.encode())

class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 100
    daemon_threads = False  # who is being answered gets the answer

server = Server(("0.0.0.0", int(os.environ["PORT"])), Answer)
stop = threading.Thread(target=server.shutdown)
signal.signal(signal.SIGTERM, lambda *_: stop.start())
server.serve_forever()
server.server_close()
"""
_CLIENT = """
import json, socket, sys, time
path, *nodes = sys.argv[1:]
turn = 0
while True:
    for port in (8080, 7000):
        node, begun = nodes[turn % len(nodes)], time.monotonic()
        try:
            with socket.create_connection((node, port), 10) as one:
                one.sendall(f"GET {path} HTTP/1.0\\r\\n\\r\\n".encode())
                answer = b"".join(iter(lambda: one.recv(1000), b"")).decode()
                answer = answer.replace("\\r", "").partition("\\n\\n")[2].strip()
                answer = answer.removeprefix("[::ffff:").removesuffix("]")
        except OSError as error:
            answer = repr(error)
        print(json.dumps([node, port, answer, time.monotonic() - begun]), flush=True)
    turn += 1
    time.sleep(0.01)
"""


def write_compose_file(directory: Path) -> Path:
    """The stack's, with its program beside it."""
    program, file = directory / "web.py", directory / "compose.yaml"
    program.write_text(_WEB)
    file.write_text(STACK.replace("WEB", str(program)))
    return file


class TrafficLog:
    """A client that goes on asking; what it was told."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @property
    def responses(self) -> list[tuple[str, str, str, float]]:
        """Node, port, answer and seconds of each."""
        return [tuple(json.loads(line)) for line in self._path.read_text().splitlines(True)[:-1]]

    @property
    def counts(self) -> Counter[str]:
        return Counter(answer for _, _, answer, _ in self.responses)


@contextlib.contextmanager
def generate_traffic(
    client: Host, output: Path, nodes: Sequence[str], path: str
) -> Iterator[TrafficLog]:
    """Both ports of each of these addresses, in turn and without a pause, until the block ends."""
    with output.open("w") as file:
        command = client.enter(sys.executable, "-c", _CLIENT, path, *nodes)
        process = subprocess.Popen(command, stdout=file)
    try:
        yield TrafficLog(output)
    finally:
        process.kill()
        process.wait()
