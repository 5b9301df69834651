"""Read the connections that a network namespace tracks."""

import shutil

import pytest

from tests.support.network.two_hosts import sh


def remaining_seconds(machine, selector: str) -> list[int]:
    """Return the timeout of each TCP entry that matches these options of `conntrack`."""
    if not shutil.which("conntrack"):
        pytest.skip("not installed: conntrack")
    lines = sh(machine, f"conntrack -L -p tcp {selector}").splitlines()
    return [int(line.split()[2]) for line in lines]
