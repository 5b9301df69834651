"""Check that this host's nft and kernel accept swarmd's rules, and that they publish a port."""

import contextlib
import functools
import json
import os
import shutil
from collections.abc import Iterator
from typing import Any, Final

from swarmd.cli.doctor import scratch
from swarmd.cli.doctor.findings import Finding, error, ok, skipped
from swarmd.config import NodeConfig
from swarmd.features import sample_node as sample
from swarmd.launcher import python_command
from swarmd.system.commands import CommandError, run

_PATH: Final = scratch.NetworkPath("eth0", "192.0.2.1", "192.0.2.2")
_FIX: Final = (
    "if the kernel was upgraded, reboot so that its modules can load;"
    " otherwise, use the distribution's kernel and nftables with the latest swarmd"
)


def check_rules(config: NodeConfig) -> Iterator[Finding]:
    """Load the rules in a temporary namespace, and connect to a published port there."""
    if config.networks == "off" or os.geteuid() != 0 or not shutil.which("nft"):
        yield skipped("this node has no overlay networks")
    elif errors := find_errors():
        yield from (error(message, _FIX) for message in errors)
    else:
        yield ok("swarmd's rules load, and a sample published port accepts connections")


@functools.cache
def find_errors() -> list[str]:
    """Describe why the rules do not work, even without the host's firewall."""
    errors: list[str] = []
    port = sample.PUBLISHED_PORTS[sample.CONTAINER]
    is_open = scratch.accepts(lambda: errors.extend(load()), _PATH, "tcp", port, sample.CONTAINER)
    return errors if errors or is_open else ["a sample published port accepts no connections"]


def load() -> list[str]:
    """Install the rules in the calling thread's network namespace, and return the errors."""
    errors = []
    for name, script in _read_sample()["tables"].items():
        try:
            run("nft", "-f", "-", stdin=script)
        except CommandError as cause:
            errors.append(f"cannot load the table {name}: {cause}")
    for rule in _read_sample()["docker_rules"]:
        with contextlib.suppress(CommandError):  # without Docker Engine, there is no such chain
            run("iptables", "--wait", "5", "-I", "DOCKER-USER", *rule)
    return errors


@functools.cache
def _read_sample() -> Any:
    return json.loads(run(*python_command("workers.agent.networks.sample")))
