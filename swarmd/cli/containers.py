"""Containers and networks of a node that does not run: programs of the agent's end them."""

import os
import subprocess
import sys
import time
from typing import Final, Literal

from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir
from swarmd.supervision.environment import with_import_path

_CONTAINERS: Final = "workers.agent.executors.docker.leftovers"
_NETWORKS: Final = "workers.agent.networks.leftovers"


def clean_up_containers(place: StateDir, verb: Literal["stop", "remove"], deadline: float) -> None:
    """Stop them, or remove them too; raises UnavailableError, naming the engine that did not."""
    if place.container_engines.exists():
        _run((_CONTAINERS, verb, str(place.root)), "containers", deadline)


def remove_networks(place: StateDir, deadline: float) -> None:
    """Take down this host's part of the networks between nodes; raises UnavailableError."""
    if place.attachments.exists():
        _run((_NETWORKS, str(place.root)), "networks", deadline)


def _run(words: tuple[str, ...], what: str, deadline: float) -> None:
    try:
        done = subprocess.run(  # noqa: S603  our own program
            [sys.executable, "-P", "-m", *words],
            env=with_import_path(os.environ),
            capture_output=True,
            text=True,
            timeout=max(1.0, deadline - time.monotonic()),
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise UnavailableError(f"{what} have not stopped in time") from error
    if done.returncode:
        raise UnavailableError(f"{what} are left: {done.stderr.strip()}")
