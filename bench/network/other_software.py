"""Measure how other network software interrupts services: python -m bench.network.other_software.

Two Debian 13 servers run the package under systemd. While a command runs on both, an outside client
uses a published port through the node without the task, and a task on that node uses the service's
name. For comparison, the client also uses a server that swarmd does not manage.

Requires root and the programs that `deploy/test --ci` installs.
"""

import shlex
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from bench.harness.figures import Figure, show
from tests.packages.cloud import Cloud
from tests.packages.images import create_image
from tests.packages.system import System
from tests.packages.two_servers import ADDRESSES, FIREWALLS, recipe, start_cluster
from tests.support.versions.release_files import build

_SECONDS = 5
# Prints the longest time for which new connections failed, and how many open ones were lost.
_CLIENT = """
import socket, sys, time
from concurrent.futures import ThreadPoolExecutor
address, end = (sys.argv[1], int(sys.argv[2])), time.monotonic() + int(sys.argv[3])
def use(timeout, until):
    started = time.monotonic()
    try:
        with socket.create_connection(address, timeout) as connection:
            while connection.send(b"x") and connection.recv(1):
                if time.monotonic() > until:
                    return time.monotonic() - started < timeout
                time.sleep(0.01)
    except OSError:
        return False
with ThreadPoolExecutor(100) as threads:
    kept, attempts = [], []
    for _ in range(5):
        kept.append(threads.submit(use, 30, end))
        time.sleep(0.05)
    while time.monotonic() < end:
        attempts.append(threads.submit(use, 0.9, 0))
        time.sleep(0.02)
failures = "".join(" " if attempt.result() else "x" for attempt in attempts)
print(0.02 * max(map(len, failures.split()), default=0), sum(not k.result() for k in kept))
"""
_VPN = """
    ip link add vpn0 up type bridge
    ip route add default dev vpn0 table 52
    for subnet in 10.0.0.0/16 203.0.113.0/24; do ip route add throw $subnet table 52; done
"""
_NO_VPN = "ip route flush table 52; ip link del vpn0"
_NFTABLES = f"echo {shlex.quote(recipe('nftables'))} >/etc/nftables.conf"
_RENAME = "cp /etc/resolv.conf /etc/resolv.new; mv /etc/resolv.new /etc/resolv.conf"
_EVENTS = {  # the commands before, during and after each measurement
    "no event": ("", "", ""),
    "VPN rule 5270": (_VPN, "ip rule add pref 5270 lookup 52", f"ip rule del lookup 52; {_NO_VPN}"),
    "VPN rule without a priority": (
        _VPN,
        "ip rule add lookup 52",
        f"ip rule del lookup 52; {_NO_VPN}",
    ),
    "systemd-networkd restart": ("", "systemctl restart systemd-networkd", ""),
    "systemd-resolved change": ("", "resolvectl domain eth0 x$RANDOM.test", ""),
    "resolv.conf replaced": (
        "",
        _RENAME,
        "ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf",
    ),
    "nftables flush": ("", "nft flush ruleset", ""),
    "nftables recipe": (_NFTABLES, "nft -f /etc/nftables.conf", "nft delete table inet filter"),
    **{
        f"{name} reload": (f"ufw allow ssh; {enable}\n{recipe(name)}", reload, reset)
        for name, (enable, reload, reset) in FIREWALLS.items()
    },
}


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=2, show_default=True, help="Runs to take the worst of.")
def main(as_json: bool, runs: int) -> None:
    """Measure each interruption with 2 and with 20 services."""
    show(measure(runs), as_json=as_json)


def measure(runs: int) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        with Cloud(
            create_image(home, "trixie"), build(home).package.parent, home, layered=False
        ) as cloud:
            cloud.start_network()
            cloud.client.check("apt-get install -y python3")
            servers = start_cluster(cloud)
            servers[0].check("systemd-run busybox nc -ll -p 22 -e cat")
            yield from _measure_events("2 services", cloud.client, servers, runs)
            servers[0].check("""
                for n in $(seq 9001 9018); do
                  swarmctl service create -d --network back -p $n:$n/udp --name s$n host sleep 1d
                done
            """)
            servers[0].wait("[ $(swarmctl service ls | grep -c 1/1) = 20 ]")
            yield from _measure_events("20 services", cloud.client, servers, runs)


def _measure_events(
    size: str, client: System, servers: Sequence[System], runs: int
) -> Iterator[Figure]:
    for event, commands in _EVENTS.items():
        results = [_run(client, servers, *commands) for _ in range(runs)]
        plain, _, port, lost_port, name, lost_name = map(max, zip(*results, strict=True))
        yield Figure(f"{size}, {event}: server without swarmd", plain, "s")
        yield Figure(f"{size}, {event}: published port", port, "s")
        yield Figure(f"{size}, {event}: service name", name, "s")
        yield Figure(f"{size}, {event}: lost connections", lost_port + lost_name, "of 10")


def _run(
    client: System, servers: Sequence[System], before: str, during: str, after: str
) -> list[float]:
    program = f"python3 -c {shlex.quote(_CLIENT)}"
    with ThreadPoolExecutor(5) as threads:

        def run_on_servers(script: str) -> None:
            list(threads.map(lambda server: server.check(script), servers))

        run_on_servers(before)
        time.sleep(1)  # for the repairs after the previous command
        clients = (
            threads.submit(client.check, f"{program} {ADDRESSES[0]} 22 {_SECONDS}"),
            threads.submit(client.check, f"{program} {ADDRESSES[0]} 8080 {_SECONDS}"),
            threads.submit(servers[0].check, f"swarmctl exec app {program} web 80 {_SECONDS}"),
        )
        time.sleep(2)
        run_on_servers(during)
        figures = [float(word) for future in clients for word in future.result().split()]
        run_on_servers(after)
    return figures


if __name__ == "__main__":
    main()
