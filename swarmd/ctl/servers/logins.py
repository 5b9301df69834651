"""Find the SSH login of a node's host."""

import contextlib
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Self

from swarmd import api
from swarmd.api import nodes
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.remote.hosts import Host, parse_hosts
from swarmd.ctl.remote.shell import Shell
from swarmd.ctl.servers.waiting import listed
from swarmd.errors import InvalidArgumentError, SwarmError
from swarmd.rpc.sockets import is_loopback, split_host_port

READ_BOOT_ID: Final = "cat /proc/sys/kernel/random/boot_id"
_PROBE: Final = f"{READ_BOOT_ID}; swarmd --version; swarmd status --json 2>/dev/null || true"


@dataclass(frozen=True, slots=True)
class NodeHost:
    """What a host reports about itself."""

    shell: Shell
    node_id: str
    boot_id: str
    installed: str
    running: str
    """The version of the running node, or "" if it is stopped."""
    is_unit_disabled: bool

    @classmethod
    async def probe(cls, shell: Shell) -> Self:
        output = await shell.check("read the status of swarmd", _PROBE)
        try:
            boot_id, version, document = output.split("\n", 2)
            status = json.loads(document)
            return cls(
                shell,
                node_id=status["node"]["id"],
                boot_id=boot_id,
                installed=version.split()[-1],
                running=status["versions"].get("swarmd", ""),
                is_unit_disabled=bool(status.get("unit")) and not status["unit"]["enabled"],
            )
        except (ValueError, LookupError) as error:
            raise SwarmError(f"{shell.label}: `swarmd status --json` fails as root") from error

    @property
    def is_outdated(self) -> bool:
        return self.installed != self.running


class Logins:
    """The logins of the nodes. Each host must report the node's ID before anything runs on it."""

    def __init__(self, managers: Sequence[Host]) -> None:
        """Start with the addresses of the client's context, or else with this host."""
        self._untried = [Shell(host._replace(socket="")) for host in managers] or [Shell(None)]
        self._user = managers[0].user if managers else ""
        self._known: dict[str, Shell] = {}
        self._errors: list[str] = []

    async def find(self, node: api.Node) -> NodeHost:
        """Return the current state of the node's host, or raise SwarmError."""
        while self._untried:
            try:
                server = await NodeHost.probe(self._untried.pop())
                self._known[server.node_id] = server.shell
            except SwarmError as error:
                self._errors.append(str(error))
        errors = self._errors.copy() if nodes.is_manager(node) else []
        for shell in self._candidates(node):
            try:
                server = await NodeHost.probe(shell)
            except SwarmError as error:
                errors.append(str(error))
                continue
            if server.node_id == node.id:
                self._known[node.id] = shell
                return server
            errors.append(f"{shell.label}: this host runs another node")
        name = display_name(node)
        raise SwarmError(
            f"{listed(f'cannot log in to {name}', list(dict.fromkeys(errors)))}\nTo use another"
            " address, run"
            f" `swarmctl node update --label-add {nodes.SSH_ADDRESS}=ssh://HOST {name}`"
        )

    def _candidates(self, node: api.Node) -> Iterator[Shell]:
        if node.id in self._known:
            yield self._known[node.id]
            return
        if label := node.spec.annotations.labels.get(nodes.SSH_ADDRESS):
            yield from map(Shell, parse_hosts([label]))
        for name in (node.description.hostname, address_of(node)):
            # A node reports its own name, which must not select a user, a port or a second host.
            host = Host(name, self._user)
            with contextlib.suppress(InvalidArgumentError):
                if parse_hosts([str(host)]) == (host,):
                    yield Shell(host)


def address_of(node: api.Node) -> str:
    """Return the node's address for other hosts. A manager's agent may connect from loopback."""
    advertised = split_host_port(node.manager_status.addr)[0]
    return advertised if advertised and not is_loopback(advertised) else node.status.addr
