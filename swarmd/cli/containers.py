"""Count and clean up a stopped node's containers and networks, with the agent's programs."""

import subprocess
import time
from typing import Final, Literal

from swarmd.errors import UnavailableError
from swarmd.launcher import python_command
from swarmd.state.origin import find_original
from swarmd.state.state_dir import StateDir

_CONTAINERS: Final = "workers.agent.executors.docker.leftovers"
_NETWORKS: Final = "workers.agent.networks.leftovers"
_COUNT_SECONDS: Final = 10.0


def count_containers(state_dir: StateDir) -> int:
    """Return the number of running containers, or raise SwarmError."""
    if not _may_have_containers(state_dir):
        return 0
    from swarmd.api import tasks  # noqa: PLC0415 - loads protobuf
    from swarmd.state.task_file import read_tasks  # noqa: PLC0415

    if all(
        tasks.is_host_process(task) or tasks.is_terminal(task) for task in read_tasks(state_dir)
    ):
        return 0  # An unused engine may be stopped or inaccessible.
    deadline = time.monotonic() + _COUNT_SECONDS
    return len(_run((_CONTAINERS, "list", str(state_dir.root)), "containers", deadline).split())


def clean_up_containers(
    state_dir: StateDir, verb: Literal["stop", "remove"], deadline: float
) -> None:
    """Stop or remove the containers. Raise UnavailableError if an engine fails."""
    if _may_have_containers(state_dir):
        _run((_CONTAINERS, verb, str(state_dir.root)), "containers", deadline)


def remove_networks(state_dir: StateDir, deadline: float) -> None:
    """Remove this host's overlay networks, or raise UnavailableError."""
    if state_dir.attachments.exists() and not find_original(state_dir):
        _run((_NETWORKS, str(state_dir.root)), "networks", deadline)


def _may_have_containers(state_dir: StateDir) -> bool:
    return state_dir.container_engines.exists() and not find_original(state_dir)


def _run(arguments: tuple[str, ...], resource: str, deadline: float) -> str:
    try:
        result = subprocess.run(  # noqa: S603 - a fixed program
            python_command(*arguments),
            capture_output=True,
            text=True,
            timeout=max(1.0, deadline - time.monotonic()),
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise UnavailableError(f"{resource} have not stopped in time") from error
    if result.returncode:
        raise UnavailableError(f"{resource} are left: {result.stderr.strip()}")
    return result.stdout
