"""Inspect a server, and install, join and start its node. Each step can be repeated."""

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from swarmd.ctl.remote.shell import Shell
from swarmd.ctl.servers.node_addresses import ADVERTISE, DATA_PATH, LISTEN
from swarmd.ctl.servers.packages import APT_INSTALL, Package, stage, uninterrupted
from swarmd.errors import FailedPreconditionError, UnavailableError
from swarmd.rpc.sockets import split_host_port, unmap_ipv4
from swarmd.security.certificates import BadCertificateError, parse_chain, parse_identity
from swarmd.security.identity import Identity
from swarmd.state import locations
from swarmd.state.state_dir import StateDir

_DEBIAN_PACKAGES: Final = {"etcd": "etcd-server", "nginx": "nginx"}
_ADDRESS_OPTION: Final = f"({ADVERTISE}|{DATA_PATH}|{LISTEN}) *= *[^ ,]*"
_ANY_ADDRESS: Final = re.compile(r"((0\.0\.0\.0|\[::\])?:\d+)?")
_INSPECT: Final = rf"""
[ -d /run/systemd/system ] || {{ echo "systemd is not running: join this host manually"; exit 1; }}
exec 2>/dev/null
name=$(sed -nE 's/^hostname *= *.([[:alnum:]._-]+).*/\1/p' {locations.SYSTEM.config} || true)
echo "hostname=${{name:-$(uname -n)}}"
echo "version=$(systemctl cat swarmd >/dev/null && swarmd --version | grep -oE '[0-9]+\.\S+')"
echo "unit=$(systemctl is-enabled swarmd)"
printf 'status=%s\n' "$(swarmd status --json | tr -d '\n')"
echo "address=$(echo "$SSH_CONNECTION" | cut -d ' ' -f 3)"
"""
_FIND_SOURCES: Final = """
import json, socket, sys
from concurrent.futures import ThreadPoolExecutor
source, targets = json.load(sys.stdin)
def connect(target):
    try:
        with socket.create_connection(tuple(target), 5, source and (source, 0)) as connection:
            return connection.getsockname()[0]
    except OSError:
        return ""
print(json.dumps(list(ThreadPoolExecutor(len(targets)).map(connect, targets))))
"""


@dataclass(frozen=True, slots=True)
class Server:
    """What a host had when it was inspected."""

    hostname: str
    version: str
    """The installed version, or "" if swarmd or its unit is missing."""
    state: str
    starts_at_boot: bool
    state_dir: StateDir
    identity: Identity | None
    address: str = ""
    """The host's own address that the login names, or "" if there is none."""


async def inspect(shell: Shell) -> Server:
    """Describe a host, on which swarmd may be stopped or missing."""
    output = await _run(shell, "inspect the system", _INSPECT)
    facts = dict(line.partition("=")[::2] for line in output.split("\n"))
    status = json.loads(facts["status"] or "{}")
    state_dir = StateDir(Path(status.get("state_dir", locations.SYSTEM.state_dir)))
    return Server(
        hostname=facts["hostname"],
        version=facts["version"],
        state=status.get("state", "stopped"),
        starts_at_boot=facts["unit"] == "enabled",
        state_dir=state_dir,
        identity=await _read_identity(shell, state_dir),
        address=_named_address(shell, unmap_ipv4(facts["address"])),
    )


def _named_address(shell: Shell, local: str) -> str:
    """Return the address at which sshd was reached, unless NAT has replaced the named one."""
    if shell.host is None:
        return ""
    try:
        return local if ip_address(shell.host.name) == ip_address(local) else ""
    except ValueError:  # a host name, or an alias in ~/.ssh/config
        return local


async def _read_identity(shell: Shell, state_dir: StateDir) -> Identity | None:
    paths = (state_dir.node_certificate, state_dir.store, state_dir.quorum)
    script = f'set -- {shlex.join(map(str, paths))}; {{ ls "$@" || true; cat "$1"; }} 2>/dev/null'
    if not (output := (await shell.run(script)).output):
        return None
    try:
        return parse_identity(parse_chain(output.encode())[0])
    except BadCertificateError as error:
        raise FailedPreconditionError(
            f"{shell.label} has a cluster's state in {state_dir.root}, but no valid certificate:"
            " to delete that state, run `swarmd leave --force` there"
        ) from error


async def first_reachable(shell: Shell, addresses: Sequence[str]) -> str:
    """Return the first manager address that the host can connect to, or raise UnavailableError."""
    for address in addresses:
        connect = ("timeout", "5", "bash", "-c", ': <"/dev/tcp/$0/$1"', *split_host_port(address))
        if not (await shell.run(shlex.join(connect))).status:
            return address
    raise UnavailableError(
        f"{shell.label} cannot connect to a manager at {', '.join(addresses)}: allow that TCP port"
        " in the firewalls, or start the manager with another --advertise-remote-api"
    )


async def find_sources(shell: Shell, addresses: Sequence[str], source: str = "") -> dict[str, str]:
    """Map each address that the host can connect to, from `source` if given, to the source.

    This needs Python, which a host has once swarmd is installed.
    """
    request = json.dumps([source or None, list(map(split_host_port, addresses))]).encode()
    script = shlex.join(("python3", "-Ic", _FIND_SOURCES))
    sources = json.loads(await shell.check("connect to the managers", script, request))
    return {address: used for address, used in zip(addresses, sources, strict=True) if used}


async def read_address_options(shell: Shell, server: Server) -> set[str]:
    """Return the options that select an address in the unit, the file or the saved options."""
    files = (locations.SYSTEM.config, str(server.state_dir.root / "supervisord.conf"))
    script = f"""
        exec 2>/dev/null
        {{ systemctl show -p Environment swarmd; grep -hv '^ *[#;]' {shlex.join(files)}; }} |
          tr A-Z_ a-z- | tr -d "\\"'" | grep -oE '{_ADDRESS_OPTION}' || true
    """
    lines = (await shell.check("read the options", script)).replace(" ", "").split()
    settings = (line.partition("=") for line in lines)
    return {name for name, _, value in settings if not _ANY_ADDRESS.fullmatch(value)}


async def install_swarmd(shell: Shell, package: Package) -> None:
    await _run(shell, "install swarmd", await stage(shell, package))


async def has_program(shell: Shell, name: str) -> bool:
    return not (await shell.run(f"command -v {name}")).status


async def install_program(shell: Shell, name: str) -> None:
    """Install etcd or nginx. swarmd runs its own instance, so the package's must never start."""
    script = f"""{APT_INSTALL}
        fail() {{ echo "$1, and repeat this command"; exit 1; }}
        unit() {{ systemctl show --value --property "$1" {name}.service; }}
        command -v apt-get >/dev/null || fail "this host has no apt: install {name}"
        # The package would restart that service. A removed package leaves only its init script.
        if [ "$(unit LoadState)" = loaded ] && [ -z "$(unit SourcePath)" ]; then
          fail "{name}.service exists: link its {name} into /usr/local/bin"
        fi
        trap 'systemctl -q unmask --runtime {name}; systemctl -q disable {name} || true' EXIT
        systemctl -q mask --runtime {name}
        apt_install --no-install-recommends {_DEBIAN_PACKAGES[name]}
    """
    await _run(shell, f"install {name}", script)


async def join(
    shell: Shell, server: Server, address: str, token: str, options: Mapping[str, str]
) -> None:
    """Join a cluster. After a failure, the node neither retries nor keeps the token."""
    flags = [f"--{name}={value}" for name, value in {"join-addr": address, **options}.items()]
    script = f"""
        trap {shlex.quote(shlex.join(("rm", "-f", str(server.state_dir.join_settings))))} EXIT
        swarmd join {shlex.join(flags)} --join-token-file - ||
          {{ systemctl stop swarmd; exit 1; }}
    """
    await _run(shell, "join the cluster", script, token.encode())


async def start(shell: Shell) -> None:
    """Enable the unit, and wait for the node. A host that has not joined would create a cluster."""
    script = "systemctl -q is-enabled swarmd || systemctl -q enable swarmd; swarmd start"
    await _run(shell, "start swarmd", script)


async def find_problems(shell: Shell) -> list[dict[str, Any]]:
    """Return the warnings and errors of `swarmd doctor`."""
    script = 'report=$(swarmd doctor --json 2>/dev/null) || [ "$report" ]; printf %s "$report"'
    findings = json.loads(await shell.check("run `swarmd doctor`", script))
    return [finding for finding in findings if finding["fix"]]


async def _run(shell: Shell, action: str, script: str, stdin: bytes = b"") -> str:
    """Run a step to its end, after any step that a killed client has left running."""
    locked = f"flock --close /run/swarmd-setup.lock sh -ec {shlex.quote(script)}"
    return await shell.check(action, uninterrupted(locked), stdin)
