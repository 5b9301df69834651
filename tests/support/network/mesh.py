"""Run only the routing mesh of several nodes on an ingress network, with echo servers as tasks.

with mesh(tmp_path, nodes=3) as net:
    net.publish(8080, net.process(net.nodes[0]), net.container(net.nodes[1]))
    net.probe(net.client, net.nodes[2])    # [(server address, client address), ...]
"""

import contextlib
import itertools
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path
from typing import IO

from swarmd import api
from swarmd.api.protos.discovery_pb2 import (
    FollowResponse,
    FoundNetwork,
    FoundNode,
    FoundService,
    FoundTask,
)
from tests.support.network.networks import Host, Lan, lan
from workers.agent.networks.ingress import ruleset
from workers.agent.networks.ingress.plan import Peer

DEVICE = "sw4096"
VIRTUAL_IP = "10.255.8.1"
"""The address of `web` on the network `front`, which shares the ingress network's devices."""
_TARGET_PORT = 80
_ROOT = Path(__file__).parents[3]

_SERVER = """
import socket, sys, threading, signal
port, name = int(sys.argv[1]), sys.argv[2]
def serve_udp():
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    udp.bind(("0.0.0.0", port))
    while True:
        _, client = udp.recvfrom(100)
        udp.sendto(f"{name} {client[0]}".encode(), client)
def serve(sock, client):
    with sock:
        sock.sendall(f"{name} {client[0]}\\n".encode())
        while data := sock.recv(100):
            sock.sendall(data)
threading.Thread(target=serve_udp, daemon=True).start()
server = socket.create_server(("0.0.0.0", port), backlog=512)
print("ready", flush=True)
while True:
    threading.Thread(target=serve, args=server.accept(), daemon=True).start()
"""

_CLIENT = """
import socket, sys
address, port, kind, timeout, *source_ports = sys.argv[1:]
for source_port in source_ports:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM)
    with sock:
        sock.settimeout(float(timeout))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("", int(source_port)))
        try:
            sock.connect((address, int(port)))
            if kind == "udp":
                sock.send(b"hello")
            print(sock.recv(100).decode().strip())
        except OSError as error:
            print(type(error).__name__, "-")
"""


_PERSISTENT_CLIENT = """
import socket, sys
address, port, source_port = sys.argv[1:]
sock = socket.socket()
sock.settimeout(10)
sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
sock.bind(("0.0.0.0", int(source_port)))
sock.connect((address, int(port)))
print(sock.recv(100).decode().strip(), flush=True)
for line in sys.stdin:
    sock.sendall(line.encode())
    print(sock.recv(100).decode().strip(), flush=True)
"""


class Connection:
    """A persistent TCP connection, held by a separate process."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process

    def read_line(self) -> str:
        return _stream(self._process.stdout).readline().strip()

    def echo(self, text: str) -> str:
        _stream(self._process.stdin).write(f"{text}\n")
        _stream(self._process.stdin).flush()
        return self.read_line()


@dataclass
class MeshNode:
    host: Host
    peer: Peer
    program: "subprocess.Popen[str]"
    log: Path
    running: list[api.Task] = field(default_factory=list)
    advertised: str = ""

    @property
    def id(self) -> str:
        return self.host.name

    @property
    def address(self) -> str:
        return self.host.address

    def send_command(self, command: str, argument: str) -> float:
        """Send a command to the node's mesh_program and return its duration in seconds."""
        _stream(self.program.stdin).write(f"{command} {argument}\n")
        _stream(self.program.stdin).flush()
        return float(_stream(self.program.stdout).readline())

    def enter(self, *command: str) -> list[str]:
        return self.host.enter(*command)

    def sysctl(self, name: str, value: str) -> None:
        """Set a network sysctl in the node's namespace."""
        _run(*self.enter("sh", "-c", f"echo {value} > /proc/sys/net/{name}"))


@dataclass
class Server:
    """A task's service discovery record and its process."""

    node: MeshNode
    task: FoundTask
    process: "subprocess.Popen[str]"
    network: list[str]

    def enter(self, *command: str) -> list[str]:
        return [*self.network, *command]

    @property
    def address(self) -> str:
        return self.task.addresses["ingress"]


class MeshLan:
    def __init__(self, net: Lan, directory: Path, nodes: int) -> None:
        self.net = net
        self.client = net.host()
        self._directory = directory
        self._udp_ports = itertools.cycle(range(20000, 32000))
        self.servers: dict[str, Server] = {}
        self._processes: list[subprocess.Popen[str]] = []
        self._services: dict[str, FoundService] = {}
        self._tasks: dict[str, FoundTask] = {}
        hosts = [net.host() for _ in range(nodes)]
        self._peers = [Peer(host.address, f"10.255.0.{n}") for n, host in enumerate(hosts, 1)]
        self.nodes = [self._create_node(*pair) for pair in zip(hosts, self._peers, strict=True)]

    def process(self, node: MeshNode, port: int = _TARGET_PORT) -> Server:
        """Start a host process with its own address on the ingress network."""
        address = self._next_address()
        _run(*node.enter("ip", "addr", "add", f"{address}/32", "dev", DEVICE))
        return self._serve(node, address, node.enter(), port, image="host")

    def container(self, node: MeshNode, port: int = _TARGET_PORT) -> Server:
        """Start a server in a network namespace attached to the bridge, like a container."""
        address = self._next_address()
        number = len(self._processes)
        name = f"{node.host.name}c{number}"
        self.net._namespace(name)
        peer = ("peer", f"veth{number}", "netns", node.host.name)
        _run("ip", "-n", name, "link", "add", "eth0", "type", "veth", *peer)
        _run("ip", "-n", node.host.name, "link", "set", f"veth{number}", "master", DEVICE, "up")
        _run("ip", "-n", name, "addr", "add", f"{address}/16", "dev", "eth0")
        for link in ("lo", "eth0"):
            _run("ip", "-n", name, "link", "set", link, "up")
        _run("ip", "-n", name, "route", "add", "default", "via", node.peer.address)
        return self._serve(node, address, ["ip", "netns", "exec", name], port, image="nginx")

    def publish(
        self,
        port: int,
        *servers: Server,
        name: str = "web",
        to: Sequence[MeshNode] | None = None,
        prefer_local: bool = False,
    ) -> None:
        """Make `servers` the only backends of the port and notify `to` (default: all nodes)."""
        self._services[name] = _service(name, port, VIRTUAL_IP if name == "web" else "")
        self._services[name].prefer_local = prefer_local
        self._tasks = {key: task for key, task in self._tasks.items() if task.service_id != name}
        for server in servers:
            server.task.service_id = name
            self._tasks[server.task.id] = server.task
        self.send_state(*(self.nodes if to is None else to))

    def publish_many(self, count: int, server: Server) -> None:
        """Publish `count` additional services, each backed by `server`."""
        for number in range(count):
            name = f"crowd{number}"
            self._services[name] = _service(
                name, 10000 + number, str(IPv4Address(VIRTUAL_IP) + 1 + number)
            )
            task = FoundTask()
            task.CopyFrom(server.task)
            task.id, task.service_id = f"task-{name}", name
            self._tasks[task.id] = task
        self.send_state(*self.nodes)

    def send_state(self, *nodes: MeshNode) -> float:
        """Send the full discovery state to the nodes and return the longest time to apply it."""
        path = self._directory / "discovery-state"
        state = FollowResponse(
            complete=True,
            networks=[
                FoundNetwork(id="ingress", name="ingress", ingress=True),
                FoundNetwork(id="front"),
            ],
            nodes=[
                FoundNode(
                    id=node.id,
                    host=node.advertised or node.address,
                    addresses=_addresses(node.peer.address),
                )
                for node in self.nodes
            ],
            services=self._services.values(),
            tasks=self._tasks.values(),
        )
        path.write_bytes(state.SerializeToString())
        return max((node.send_command("learn", str(path)) for node in nodes), default=0)

    def probe(
        self,
        source: Host | MeshNode | Server,
        target: MeshNode | str,
        port: int = 8080,
        *,
        count: int = 4,
        kind: str = "tcp",
        source_port: int = 0,
        seconds: float = 2,
    ) -> list[tuple[str, str]]:
        """Return (server address, client address) or (error name, "-") for each attempt."""
        address = target if isinstance(target, str) else target.address
        ports = [source_port] * count
        if kind == "udp" and not source_port:
            # The kernel may pick a recent port again. That continues a flow, which is not balanced.
            ports = list(itertools.islice(self._udp_ports, count))
        options = (address, str(port), kind, str(seconds), *map(str, ports))
        lines = _run(*source.enter(), sys.executable, "-Sc", _CLIENT, *options).splitlines()
        return [(line.split()[0], line.split()[1]) for line in lines]

    @contextlib.contextmanager
    def run_python(self, node: MeshNode, *args: str) -> Iterator[int]:
        """Run Python on the node's host, outside any task, and yield its PID."""
        process = subprocess.Popen(node.enter(sys.executable, *args), stderr=subprocess.DEVNULL)
        try:
            yield process.pid
        finally:
            process.kill()
            process.wait()

    def http(self, source: Host, target: MeshNode, port: int = 8080) -> str:
        """Send an HTTP request and return the start of the response."""
        script = (
            "import socket, sys;"
            "sock = socket.create_connection((sys.argv[1], int(sys.argv[2])), 5);"
            'sock.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n"); print(sock.recv(100).decode())'
        )
        return _run(*source.enter(sys.executable, "-c", script, target.address, str(port)))

    @contextlib.contextmanager
    def connect(
        self, source: Host, target: MeshNode, port: int = 8080, *, source_port: int = 0
    ) -> Iterator[Connection]:
        command = source.enter(
            sys.executable, "-c", _PERSISTENT_CLIENT, target.address, str(port), str(source_port)
        )
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
            try:
                yield Connection(process)
            finally:
                process.kill()

    def close(self) -> None:
        for node in self.nodes:
            node.program.kill()
        for process in self._processes:
            process.kill()
        for process in (*self._processes, *(node.program for node in self.nodes)):
            process.communicate()

    def start(self, node: MeshNode) -> None:
        """Restart a node's killed mesh program with its saved state."""
        node.program = self._start_program(node.host, node.log)
        self.send_tasks(node)

    def _create_node(self, host: Host, local: Peer) -> MeshNode:
        def run(*command: str) -> None:
            _run(*host.enter(*command))

        vxlan = ("type", "vxlan", "id", "4096", "dstport", "4789", "local", host.address)
        run("ip", "link", "add", "name", DEVICE, "address", ruleset.mac(local), "type", "bridge")
        run("ip", "addr", "add", f"{local.address}/16", "dev", DEVICE)
        run("ip", "link", "add", "vx4096", *vxlan)
        run("ip", "link", "set", "vx4096", "mtu", "1450", "master", DEVICE, "up")
        run("ip", "link", "set", DEVICE, "mtu", "1450", "up")
        for peer in self._peers:
            if peer != local:
                flood_entry = ("00:00:00:00:00:00", "dev", "vx4096", "dst", peer.host)
                run("bridge", "fdb", "append", *flood_entry)
        masquerade = (  # as Docker does for each of its networks
            "table ip docker { chain post { type nat hook postrouting priority 100; "
            f'ip saddr 10.255.0.0/16 oifname != "{DEVICE}" masquerade; }}; }}'
        )
        run("nft", masquerade)
        log = self._directory / f"{host.name}.log"
        node = MeshNode(host, local, self._start_program(host, log), log)
        node.sysctl("ipv4/ip_forward", "1")
        return node

    def _start_program(self, host: Host, log: Path) -> "subprocess.Popen[str]":
        directory = self._directory / host.name
        directory.mkdir(exist_ok=True)
        command = host.enter(
            sys.executable, "-m", "tests.support.network.mesh_program", host.name, str(directory)
        )
        with log.open("a") as errors:
            pipe = subprocess.PIPE
            return subprocess.Popen(
                command, stdin=pipe, stdout=pipe, stderr=errors, text=True, cwd=_ROOT
            )

    def _next_address(self) -> str:
        return f"10.255.1.{len(self._processes) + 1}"

    def _serve(
        self, node: MeshNode, address: str, enter: list[str], port: int, image: str
    ) -> Server:
        number = len(self._processes)
        process = subprocess.Popen(
            [*enter, sys.executable, "-c", _SERVER, str(port), address],
            stdout=subprocess.PIPE,
            text=True,
        )
        self._processes.append(process)
        assert "ready\n" == _stream(process.stdout).readline()
        discovered = FoundTask(
            id=f"task{number}", slot=number, node_id=node.id, addresses=_addresses(address)
        )
        if port != _TARGET_PORT:
            discovered.chosen_ports[_TARGET_PORT] = port
        self._tasks[discovered.id] = discovered
        task = api.Task(id=discovered.id, service_annotations=api.Annotations(name="web"))
        task.spec.container.image = image
        attachment = task.networks.add(addresses=[f"{address}/16"])
        attachment.network.spec.ingress = True
        attachment.network.id, attachment.network.driver_state.name = "front", "swarmd"
        task.status.state = api.TaskState.RUNNING
        task.status.container.pid = process.pid
        node.running.append(task)
        self.send_tasks(node)
        self.servers[address] = Server(node, discovered, process, enter)
        return self.servers[address]

    def send_tasks(self, node: MeshNode) -> None:
        path = self._directory / f"{node.id}.tasks"
        path.write_bytes(api.StoreSnapshot(tasks=node.running).SerializeToString())
        node.send_command("tasks", str(path))


@contextlib.contextmanager
def mesh(directory: Path, nodes: int) -> Iterator[MeshLan]:
    """Run the nodes until the block exits. Skip the test if namespaces are unavailable."""
    with lan() as net:
        mesh_lan = MeshLan(net, directory, nodes)
        try:
            yield mesh_lan
        finally:
            mesh_lan.close()


def _addresses(address: str) -> dict[str, str]:
    return {"ingress": address, "front": address}


def _service(name: str, port: int, virtual_ip: str) -> FoundService:
    """Build a service that publishes the port for TCP and UDP."""
    protocols = (api.PortConfig.TCP, api.PortConfig.UDP)
    ports = [
        api.PortConfig(protocol=protocol, published_port=port, target_port=_TARGET_PORT)
        for protocol in protocols
    ]
    return FoundService(
        id=name,
        name=name,
        networks=[
            FoundService.Network(id="ingress"),
            FoundService.Network(id="front", virtual_ip=virtual_ip),
        ],
        ports=ports,
    )


def _stream(stream: IO[str] | None) -> IO[str]:
    assert stream is not None
    return stream


def _run(*command: str) -> str:
    result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert 0 == result.returncode, f"{command}: {result.stderr}"
    return result.stdout
