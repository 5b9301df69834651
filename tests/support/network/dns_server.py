"""Run the real DNS server in a network namespace and query it.

with lan() as net, DnsServerProcess(net.host(), tmp_path, state) as server:
    server.resolve("db")    # uses the C library's resolver
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Self

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNetwork, FoundService
from swarmd.config import NodeConfig
from swarmd.ipc import messages
from swarmd.ipc.messages import Configure, Ready
from swarmd.state.state_dir import StateDir
from tests.support.network.networks import Host
from tests.support.paths import ROOT

NODE = "this-node"


def network(network_id: str, name: str = "", *, ingress: bool = False) -> FoundNetwork:
    return FoundNetwork(id=network_id, name=name or network_id, ingress=ingress)


def service(name: str, *networks: str, stack: str = "", aliases=(), ports=()) -> FoundService:
    """Build a service whose ID is its name, with `aliases` on each network."""
    attachments = [FoundService.Network(id=network_id, aliases=aliases) for network_id in networks]
    return FoundService(id=name, name=name, stack=stack, networks=attachments, ports=ports)


class DnsServerProcess:
    """A `workers.names` process, with the test acting as its parent."""

    def __init__(self, host: Host, directory: Path, state: FollowResponse) -> None:
        self.host = host
        self.state_dir = StateDir(directory)
        self.state_dir.make()
        self.state_dir.node_report.write_text(json.dumps({"node_id": NODE}))
        self.resolv_conf = directory / "resolv.conf"
        """The file that the server sees as /etc/resolv.conf."""
        self.resolv_conf.touch()
        self.write_state(state)

    def write_state(self, state: FollowResponse) -> None:
        """Replace the discovery file atomically, as the agent does."""
        temporary = self.state_dir.discovery.with_name("fresh")
        temporary.write_bytes(state.SerializeToString())
        temporary.replace(self.state_dir.discovery)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def resolve(
        self, name: str, host: Host | None = None, nameserver: str = "10.20.0.2"
    ) -> set[str]:
        """Return the addresses of a name, or an empty set if it does not resolve."""
        command = self.resolve_command(name, host, nameserver)
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return {line.split()[0] for line in result.stdout.splitlines()}

    def resolve_command(
        self, name: str, host: Host | None = None, nameserver: str = "10.20.0.2"
    ) -> list[str]:
        """Return a command that looks up a name with the C library's resolver."""
        resolv_conf = self.state_dir.root / f"resolv-{nameserver}"
        resolv_conf.write_text(f"nameserver {nameserver}\noptions ndots:0 timeout:2 attempts:5\n")
        return (host or self.host).enter(*with_resolv_conf(resolv_conf, "getent", "ahostsv4", name))

    def start(self) -> None:
        """Start the server and wait until it is ready."""
        self._status_fd, status = os.pipe()
        lock = os.open(self.state_dir.lock, os.O_RDWR | os.O_CREAT)
        descriptors = {"SWARMD_STATUS_FD": str(status), "SWARMD_LOCK_FD": str(lock)}
        self._process = subprocess.Popen(
            self.host.enter(
                *with_resolv_conf(self.resolv_conf, sys.executable, "-P", "-m", "workers.names")
            ),
            stdin=subprocess.PIPE,
            pass_fds=(status, lock),
            env={**os.environ, "PYTHONPATH": str(ROOT), **descriptors},
        )
        os.close(status)
        os.close(lock)
        config = NodeConfig(hostname="host", state_dir=self.state_dir.root)
        assert self._process.stdin is not None
        self._process.stdin.write(messages.encode(Configure(config.to_json())))
        self._process.stdin.flush()
        with os.fdopen(os.dup(self._status_fd), "rb") as status_pipe:
            assert any(isinstance(messages.decode_up(line), Ready) for line in status_pipe)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        assert self._process.stdin is not None
        self._process.stdin.close()
        os.close(self._status_fd)


def with_resolv_conf(resolv_conf: Path, *command: str) -> list[str]:
    """Wrap a command so that it sees `resolv_conf` as /etc/resolv.conf."""
    mount = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", mount, str(resolv_conf), *command]
