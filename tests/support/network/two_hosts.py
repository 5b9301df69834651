"""Two real nodes and an outside client, for faults that a host's other software causes.

The service `web` runs on the second node, on the network `back`, and publishes port 8080. The
service `app` runs on the first node, on the same network. Each node has its own /etc.
"""

import contextlib
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.network.networks import Host, NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from workers.agent.executors.supervisor.isolation import cgroup_mount

STUB = "/run/systemd/resolve/stub-resolv.conf"
VPN_RULES = {
    "tailscale": "ip route add 100.64.0.0/24 dev vpn0 table 52; ip rule add pref 5270 lookup 52",
    "exit node": "ip route add default dev vpn0 table 52; ip rule add pref 5270 lookup 52",
    "no priority": "ip route add default dev vpn0 table 52; ip rule add not fwmark 52 lookup 52",
}
_SERVER = """
import socket, sys, threading
def echo(client):
    client.sendall(sys.argv[1].encode())
    while data := client.recv(100):
        client.sendall(data)
server = socket.create_server(("", int(sys.argv[2])), family=socket.AF_INET6, dualstack_ipv6=True)
while True:
    threading.Thread(target=echo, args=server.accept()[:1]).start()
"""
_CLIENT = """
import socket, sys
try:
    print(socket.create_connection((sys.argv[1], int(sys.argv[2])), 2).recv(100).decode())
except OSError as error:
    print(type(error).__name__)
"""
_PRIVATE_FILES = f"""
mkdir "$1/files" && mount -t tmpfs tmpfs "$1/files" && mkdir "$1/files/upper" "$1/files/work"
mount -t overlay -o "lowerdir=/etc,upperdir=$1/files/upper,workdir=$1/files/work" overlay /etc
mkdir -p /run/systemd && mount -t tmpfs -o mode=755 tmpfs /run/systemd
mkdir /run/systemd/resolve
echo nameserver 127.0.0.53 >{STUB}
ln -sf {STUB} /etc/resolv.conf
echo ready
exec cat
"""
# Refuse the scripts that match the pattern in a file, as an incompatible version would.
_NFT = """#!/bin/sh
if [ "$1" != -f ] || [ ! -e {pattern} ]; then exec {nft} "$@"; fi
sed -E "s/$(cat {pattern})/unknown keyword/" | {nft} "$@"
"""
_NETWORKD = """
mount -t sysfs -o ro sysfs /sys
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/network
printf "[Match]\\nName=new0\\n" >/run/systemd/network/new.network
SYSTEMD_LOG_TARGET=console exec /lib/systemd/systemd-networkd
"""


def sh(machine, script: str) -> str:
    """Run a script on a host or node, or in a task's namespaces."""
    command = machine.enter("sh", "-ec", script)
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


def ask(machine, address: str, port: int = 8080) -> str:
    """Return the name of the service that accepts a connection, or the name of the error."""
    command = machine.enter(sys.executable, "-Sc", _CLIENT, address, str(port))
    return subprocess.check_output(command, text=True).strip()


@dataclass(frozen=True)
class Namespaces:
    """The network and mount namespaces of a process."""

    pid: int

    def enter(self, *command: str) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "--net", "--mount", f"--wd={ROOT}", *command]


class SiteNode(NetNode):
    def __init__(self, host: Host) -> None:
        super().__init__(host, "--networks=auto", "--engine-addr=supervisor://")
        command = host.enter("unshare", "--mount", "sh", "-ec", _PRIVATE_FILES, "-", self.root)
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._holder.stdout.readline() == b"ready\n"
        self.enter = Namespaces(self._holder.pid).enter
        self.program = [sys.executable, "-m", "swarmd"]
        self._pattern = self.root / "refused"
        nft = self.root / "nft"
        nft.write_text(_NFT.format(pattern=self._pattern, nft=shutil.which("nft")))
        nft.chmod(0o755)
        self.environment["PATH"] = f"{self.root}:{self.environment['PATH']}"

    def __exit__(self, *details: object) -> None:
        self._holder.communicate()
        super().__exit__(*details)

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return self.enter(*self.program, *super(NetNode, self).argv(command, *options)[3:])

    def problems(self) -> str:
        status = json.loads(self.swarmd("status", "--json").stdout)
        return "\n".join(f"{entry['kind']}: {entry['message']}" for entry in status["problems"])

    @contextlib.contextmanager
    def refusing_rules(self, pattern: str) -> Iterator[None]:
        self._pattern.write_text(pattern)
        try:
            yield
        finally:
            self._pattern.unlink()

    @contextlib.contextmanager
    def networkd(self) -> Iterator[None]:
        """Run systemd-networkd, and wait until it has deleted the rules that it does not know."""
        if not Path("/lib/systemd/systemd-networkd").exists():
            pytest.skip("not installed: systemd-networkd")
        sh(self, "ip rule add pref 32000 lookup 77")
        command = self.enter("unshare", "--mount", "sh", "-ec", _NETWORKD)
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert any("Enumeration completed" in line for line in process.stderr)
                sh(self, "ip link add new0 type bridge")  # Configuring a link starts the deletion.
                wait(lambda: "lookup 77" not in sh(self, "ip rule"), "systemd-networkd")
                yield
            finally:
                process.kill()


@dataclass
class Site:
    first: SiteNode
    second: SiteNode
    client: Host

    def ctl(self, *args: str) -> str:
        result = self.first.ctl(*args)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def serve(self, name: str, node: SiteNode, port: int, *flags: str) -> None:
        """Create a service that sends its name to each client, and then echoes."""
        flags += (f"--name={name}", "--detach", f"--constraint=node.id=={node.id}")
        self.ctl(
            "service", "create", *flags, "host", sys.executable, "-Sc", _SERVER, name, str(port)
        )

    def task(self, name: str) -> Namespaces:
        (service_id,) = self.ctl("service", "inspect", "--format={{.ID}}", name).split()
        (pid,) = self.first.wait_running(service_id, 1).values()
        return Namespaces(pid)

    @contextlib.contextmanager
    def vpn(self, rules: str) -> Iterator[None]:
        """Give each host an address in 100.64.0.0/24, and the nodes a table 52 and these rules."""
        nodes = (self.first, self.second)
        for number, machine in enumerate((*nodes, self.client), 1):
            sh(
                machine,
                "ip link add vpn0 up type vxlan id 1 dstport 41641 group 239.0.0.1 dev lan0",
            )
            sh(machine, f"ip address add 100.64.0.{number}/32 dev vpn0")
        sh(self.client, "ip route add 100.64.0.0/24 dev vpn0")
        for node in nodes:
            sh(node, f"ip route add throw 10.0.0.0/24 table 52; {rules}")
        try:
            yield
        finally:
            for node in nodes:
                sh(node, "ip rule del lookup 52; ip route flush table 52")
            for machine in (*nodes, self.client):
                sh(machine, "ip link del vpn0")

    def wait_healthy(self) -> None:
        app = self.task("app")
        for node in (self.first, self.second):
            wait(lambda node=node: ask(self.client, node.host.address) == "web", "the port")
            wait(lambda node=node: "network:" not in node.problems(), "no network problem")
        wait(lambda: ask(app, "web", 80) == "web", "the service's name")


@contextlib.contextmanager
def running_site() -> Iterator[Site]:
    if cgroup_mount() is None or not shutil.which("nft"):
        pytest.skip("requires cgroup v2 and nft")
    with lan() as net, SiteNode(net.host()) as first, SiteNode(net.host()) as second:
        site = Site(first, second, net.host())
        for number, machine in enumerate((first, second, site.client), 1):
            sh(machine, f"ip address add fd77::{number}/64 dev lan0 nodad")
        first.run()
        second.join(first.address, first.worker_token)
        site.ctl("network", "create", "back")
        site.serve("web", second, 80, "--network=back", "--publish=8080:80")
        site.serve("app", first, 81, "--network=back")
        site.wait_healthy()
        yield site
