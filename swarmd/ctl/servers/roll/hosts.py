"""Find the host of each node, and run a roll's commands there."""

import contextlib
import json
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Self

from swarmd import api
from swarmd.api import nodes
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.remote.hosts import Host, parse_hosts
from swarmd.ctl.remote.shell import Shell, with_output
from swarmd.ctl.servers.roll.waiting import listed, report, wait_until_clear
from swarmd.errors import InvalidArgumentError, PermissionDeniedError, SwarmError, UnavailableError

_BOOT_ID: Final = "cat /proc/sys/kernel/random/boot_id"
_PROBE: Final = f"{_BOOT_ID}; swarmd --version; swarmd status --json 2>/dev/null || true"
_DIRECTORY: Final = "/run/swarmd-roll"
_KILLED: Final = 128


@dataclass(frozen=True, slots=True)
class Server:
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


class Directory:
    """The logins of the nodes. Each host must report the node's ID before anything runs on it."""

    def __init__(self, managers: Sequence[Host]) -> None:
        """Start with the addresses of the client's context, or else with this host."""
        self._untried = [Shell(host._replace(socket="")) for host in managers] or [Shell(None)]
        self._user = managers[0].user if managers else ""
        self._known: dict[str, Shell] = {}
        self._errors: list[str] = []

    async def find(self, node: api.Node) -> Server:
        """Return the current state of the node's host, or raise SwarmError."""
        while self._untried:
            try:
                server = await Server.probe(self._untried.pop())
                self._known[server.node_id] = server.shell
            except SwarmError as error:
                self._errors.append(str(error))
        errors = self._errors.copy() if nodes.is_manager(node) else []
        for shell in self._candidates(node):
            try:
                server = await Server.probe(shell)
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
        for name in (node.description.hostname, node.status.addr):
            # A node reports its own name, which must not select a user, a port or a second host.
            host = Host(name, self._user)
            with contextlib.suppress(InvalidArgumentError):
                if parse_hosts([str(host)]) == (host,):
                    yield Shell(host)


async def run(shell: Shell, title: str, script: str, key: str) -> None:
    """Run a script and show its output, unless one with this key has succeeded since the boot.

    The script outlives a killed client, so that no package is left half installed. The next client
    waits for it.
    """
    once = shlex.join(("sh", "-c", '[ -e "$1" ] || { sh -c "$2" && touch "$1"; }', "sh"))
    detached = f"""
        mkdir -p -m 700 {_DIRECTORY}
        flock -n {_DIRECTORY}/lock true || echo "waiting for the previous roll's command"
        flock {_DIRECTORY}/lock truncate -s 0 {_DIRECTORY}/output
        tail -n +1 -f -s 0.1 --pid $$ {_DIRECTORY}/output &
        setsid -w flock -o {_DIRECTORY}/lock {once} {_DIRECTORY}/{shlex.quote(key)} \\
          {shlex.quote(script)} </dev/null >>{_DIRECTORY}/output 2>&1 || exit
    """
    # A progress bar overwrites its line.
    status, _ = await shell.run(
        detached, on_line=lambda line: report("| " + line.rpartition("\r")[2].expandtabs())
    )
    if status:
        raise SwarmError(f"{title} failed with exit status {status}")


async def reboot(server: Server, seconds: float) -> None:
    """Reboot a host, and wait until it has another boot ID."""
    action = 'reboot || [ "$(systemctl is-system-running)" = stopping ]'

    async def find_problems() -> list[str]:
        nonlocal action
        is_same_boot = f'[ "$({_BOOT_ID})" = {shlex.quote(server.boot_id)} ]'
        try:
            status, output = await server.shell.run(
                f"if {is_same_boot}; then {action}; else echo booted; fi"
            )
        except (UnavailableError, PermissionDeniedError) as error:  # logins close early
            return [with_output("the host is not back yet", str(error))]
        if 0 < status < _KILLED:
            raise SwarmError(with_output(f"`reboot` failed with exit status {status}", output))
        action = action if status else "true"
        return [] if output == "booted" else ["the host still has the same boot ID"]

    await wait_until_clear(find_problems, seconds)
