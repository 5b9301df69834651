"""Tests for detecting the default route's source address in a network namespace."""

import subprocess
import sys

from tests.support.network.networks import Host, lan
from tests.support.paths import ROOT

SCRIPT = "from swarmd.rpc.sockets import default_route_host; print(default_route_host())"


def detect_address(host: Host) -> str:
    command = host.enter(sys.executable, "-c", SCRIPT)
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=60).strip()


def ip(host: Host, *args: str) -> None:
    subprocess.run(["ip", "-n", host.name, *args], check=True)


def test_address_is_empty_without_route_or_interface_address() -> None:
    with lan() as net:
        host = net.host()
        assert "" == detect_address(host)
        ip(host, "route", "add", "default", "dev", "lan0")
        assert host.address == detect_address(host)
        ip(host, "addr", "del", f"{host.address}/24", "dev", "lan0")
        ip(host, "route", "add", "default", "dev", "lan0")
        assert "" == detect_address(host)
