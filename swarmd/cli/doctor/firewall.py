"""Find the ports that the host's firewall blocks.

Firewall rules are too expressive to evaluate here, so the kernel does it: the rules are copied into
a temporary network namespace, and a second namespace connects to it.
"""

import re
import shutil
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final, Self

from swarmd.cli.doctor import rules as own_rules
from swarmd.cli.doctor.scratch import NetworkPath, accepts
from swarmd.errors import SwarmError
from swarmd.features import sample_node
from swarmd.system.commands import run

_TASK_PATH: Final = NetworkPath("sw0", "10.0.0.1", "10.0.0.2")
_DNAT: Final = "-m conntrack --ctstate DNAT -j ACCEPT"
_UNTRACK: Final = (
    "table ip swarmd { chain sw-raw { type filter hook prerouting priority -310; notrack; }; }"
)


@dataclass(frozen=True, slots=True)
class Port:
    """A port that must accept traffic from other hosts or from local tasks."""

    number: int
    protocol: str
    purpose: str
    from_tasks: bool = False
    task: str = ""
    """For a published port, the address of the sample task behind it."""
    is_tracked: bool = True
    is_public: bool = False

    @property
    def is_forwarded(self) -> bool:
        return self.task == sample_node.CONTAINER

    def __str__(self) -> str:
        return "published ports" if self.task else f"{self.number}/{self.protocol}"


PUBLISHED_PORTS: Final = tuple(
    Port(sample_node.PUBLISHED_PORTS[task], "tcp", purpose, task=task)
    for task, purpose in (
        (sample_node.PROCESS, "of host processes"),
        (sample_node.CONTAINER, "of containers and other nodes"),
    )
)


@dataclass(frozen=True, slots=True)
class Rules:
    """The host's IPv4 rules, as iptables-save and nft print them."""

    iptables: str
    nftables: dict[str, str]
    """The content of each table, by family and name."""

    @classmethod
    def read(cls) -> Self:
        """Read the rules that are in effect."""
        has_iptables, has_nft = shutil.which("iptables-save"), shutil.which("nft")
        if not (has_iptables or has_nft):
            raise SwarmError("neither nft nor iptables-save is installed")
        iptables = run("iptables-save") if has_iptables else ""
        listing = run("nft", "list", "tables") if has_nft else ""
        tables = {
            f"{family} {name}": run("nft", "list", "table", family, name)
            for family, name in re.findall(r"^table (ip|inet) (\S+)", listing, re.MULTILINE)
            # nft also lists the tables of iptables-nft, but cannot load them.
            if not (family == "ip" and f"*{name}\n" in iptables)
            # swarmd's own rules would reject the probes, which come from neither a node nor a task.
            and not name.startswith("swarmd")
        }
        return cls(iptables, tables)

    def load(self) -> None:
        """Install the rules in the calling thread's network namespace."""
        if self.iptables:
            run("iptables-restore", stdin=self.iptables)
        if self.nftables:
            # A table with an owner, such as firewalld's, would disappear when nft exits.
            script = re.sub(r"(?m)^\s*flags owner.*", "", "".join(self.nftables.values()))
            run("nft", "-f", "-", stdin=script)

    @property
    def manager(self) -> str:
        """The program that maintains the rules: "ufw", "firewalld" or empty."""
        if ":ufw-user-input" in self.iptables:
            return "ufw"
        return "firewalld" if "inet firewalld" in self.nftables else ""

    def allow_command(self, port: Port) -> str:
        """Return the command that opens the port in the firewall that the host uses."""
        if self.manager:
            return _ufw_command(port) if self.manager == "ufw" else _firewalld_command(port)
        hook = "forward" if port.is_forwarded else "input"
        for table, content in self.nftables.items():
            chain = re.search(rf"chain (\S+) \{{\s+type filter hook {hook}", content)
            if chain and re.search(r"\b(drop|reject)\b", content):
                rule = f"{table} {chain[1]} {_nft_match(port)} accept"
                return f"nft 'insert rule {rule}'  # also in /etc/nftables.conf"
        return f"iptables -I {hook.upper()} {_iptables_rule(port)}"


def _ufw_command(port: Port) -> str:
    if port.is_forwarded:
        return "ufw route allow in on sw+ && ufw route allow out on sw+"
    if port.task:
        edit = f"/^# End required lines/a -A ufw-before-input {_DNAT}"
        return f"sed -i '{edit}' /etc/ufw/before.rules && ufw reload"
    if port.from_tasks:
        return "ufw allow in on sw+"
    if port.is_public:
        return f"ufw allow {port}"
    return f"ufw allow from NODE_SUBNET to any port {port.number} proto {port.protocol}"


def _firewalld_command(port: Port) -> str:
    if port.task:
        setting = "StrictForwardPorts=no in /etc/firewalld/firewalld.conf"
        return f"set {setting}, and run `firewall-cmd --reload`"
    change = "--zone=trusted --add-interface=sw+" if port.from_tasks else f"--add-port={port}"
    return f"firewall-cmd --permanent {change} && firewall-cmd --reload"


def _nft_match(port: Port) -> str:
    if port.task:
        return "ct status dnat"
    if port.from_tasks:
        return 'iifname "sw*"'
    source = "" if port.is_public else "ip saddr NODE_SUBNET "
    return f"{source}{port.protocol} dport {port.number}"


def _iptables_rule(port: Port) -> str:
    if port.task:
        return _DNAT
    if port.from_tasks:
        return "-i sw+ -j ACCEPT"
    source = "" if port.is_public else "-s NODE_SUBNET "
    return f"{source}-p {port.protocol} --dport {port.number} -j ACCEPT"


def blocked_ports(rules: Rules, path: NetworkPath, ports: Sequence[Port]) -> list[Port]:
    """Return the ports that the rules block. Requires root."""

    def is_open(port: Port) -> bool:
        def load() -> None:
            rules.load()
            if port.task:
                own_rules.load()
            if not port.is_tracked and shutil.which("nft"):
                run("nft", _UNTRACK)

        source = _TASK_PATH if port.from_tasks else path
        return accepts(load, source, port.protocol, port.number, port.task)

    with ThreadPoolExecutor(len(ports)) as threads:
        results = zip(ports, threads.map(is_open, ports), strict=True)
        return [port for port, is_accepted in results if not is_accepted]
