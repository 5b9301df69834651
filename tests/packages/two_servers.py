"""Two Debian servers with a published service, on which to run other network software."""

import re

from tests.packages.cloud import Cloud
from tests.packages.system import SystemdSystem
from tests.support.paths import ROOT

ADDRESSES = ("10.0.0.1", "10.0.0.2")
SUBNET = "10.0.0.0/24"
FIREWALLS = {
    "ufw": ("ufw --force enable", "ufw reload", "ufw --force reset"),
    "firewalld": (
        "systemctl start firewalld",
        "firewall-cmd --reload",
        "systemctl stop firewalld; rm -f /etc/firewalld/zones/*",
    ),
}
"""The commands that enable, reload and reset each firewall."""


def recipe(firewall: str) -> str:
    """Return the manual's rules for a firewall."""
    section = (ROOT / "docs/reference/ports.md").read_text().split(f"### {firewall}\n")[1]
    return re.search(r"```\w+\n(.*?)```", section, re.DOTALL)[1].replace("NODE_SUBNET", SUBNET)


def start_cluster(cloud: Cloud) -> tuple[SystemdSystem, SystemdSystem]:
    """Run the echo server `web` on the second server, and the idle task `app` on the first."""
    first = cloud.add_server("node1", ADDRESSES[0])
    first.check("""
        apt update
        apt install /srv/dist/swarmd_*.deb ufw firewalld
        systemctl disable --now firewalld
    """)
    second = cloud.add_server("node2", ADDRESSES[1], first.tree)
    token = first.check(
        "swarmd start >/dev/null 2>&1; swarmctl cluster join-token -q worker 2>/dev/null"
    )
    second.check(f"swarmd start --join-addr {ADDRESSES[0]}:4242 --join-token {token}")
    first.check("""
        swarmctl network create back
        swarmctl service create --name web --network back --constraint node.role==worker \
          --publish 8080:80 host busybox nc -ll -p 80 -e cat
        swarmctl service create --name app --network back --constraint node.role==manager \
          host sleep 1d
    """)
    return first, second
