"""A real server of names on a host in a network namespace, and tasks there that ask it.

with lan() as net, NameServer(net.host(), tmp_path, told) as server:
    server.found("db")                      # by a program of the host, with the C library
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
from tests.support.networks import Host
from tests.support.paths import ROOT

NODE = "this-node"


def network(network_id: str, name: str = "", *, ingress: bool = False) -> FoundNetwork:
    return FoundNetwork(id=network_id, name=name or network_id, ingress=ingress)


def service(name: str, *networks: str, stack: str = "", aliases=(), ports=()) -> FoundService:
    """Its id is its name; `aliases` hold in each of its networks."""
    on = [FoundService.Network(id=one, aliases=aliases) for one in networks]
    return FoundService(id=name, name=name, stack=stack, networks=on, ports=ports)


class DnsServerProcess:
    """python -m workers.names, and its parent's ends of the pipes."""

    def __init__(self, host: Host, directory: Path, told: FollowResponse) -> None:
        self.host = host
        self.state_dir = StateDir(directory)
        self.state_dir.make()
        self.state_dir.node_report.write_text(json.dumps({"node_id": NODE}))
        self.resolv_conf = directory / "resolv.conf"
        """The host's own, which this machine's is not touched for."""
        self.resolv_conf.touch()
        self.write_state(told)

    def write_state(self, told: FollowResponse) -> None:
        """As the agent does: put a whole new file in place."""
        fresh = self.state_dir.discovery.with_name("fresh")
        fresh.write_bytes(told.SerializeToString())
        fresh.replace(self.state_dir.discovery)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def resolve(
        self, name: str, host: Host | None = None, nameserver: str = "10.20.0.2"
    ) -> set[str]:
        """The addresses that a program gets whose name server is `at`; none for no such name."""
        asking = self.resolve_command(name, host, nameserver)
        done = subprocess.run(asking, capture_output=True, text=True, timeout=60, check=False)
        return {line.split()[0] for line in done.stdout.splitlines()}

    def resolve_command(
        self, name: str, host: Host | None = None, nameserver: str = "10.20.0.2"
    ) -> list[str]:
        """The command that asks for it, with the C library's resolver."""
        private = self.state_dir.root / f"asks-{nameserver}"
        private.write_text(f"nameserver {nameserver}\noptions ndots:0 timeout:2 attempts:5\n")
        return (host or self.host).enter(*with_resolv_conf(private, "getent", "ahostsv4", name))

    def start(self) -> None:
        """Returns when it answers."""
        self._up, status = os.pipe()
        lock = os.open(self.state_dir.lock, os.O_RDWR | os.O_CREAT)
        ends = {"SWARMD_STATUS_FD": str(status), "SWARMD_LOCK_FD": str(lock)}
        self._process = subprocess.Popen(
            self.host.enter(
                *with_resolv_conf(self.resolv_conf, sys.executable, "-P", "-m", "workers.names")
            ),
            stdin=subprocess.PIPE,
            pass_fds=(status, lock),
            env={**os.environ, "PYTHONPATH": str(ROOT), **ends},
        )
        os.close(status)
        os.close(lock)
        config = NodeConfig(hostname="host", state_dir=self.state_dir.root)
        assert self._process.stdin is not None
        self._process.stdin.write(messages.encode(Configure(config.to_json())))
        self._process.stdin.flush()
        with os.fdopen(os.dup(self._up), "rb") as said:
            assert any(isinstance(messages.decode_up(line), Ready) for line in said)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        assert self._process.stdin is not None
        self._process.stdin.close()
        os.close(self._up)


def with_resolv_conf(resolv_conf: Path, *command: str) -> list[str]:
    """The command, which alone sees that file as /etc/resolv.conf."""
    mount = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", mount, str(resolv_conf), *command]
