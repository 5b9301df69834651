"""Clean up the containers of a stopped node, for `swarmd leave` and `swarmd stop --tasks`.

    python -m workers.agent.executors.docker.leftovers list|stop|remove STATE_DIR

`list` prints the IDs of the running containers, and `stop` stops each gracefully. `remove` also
deletes the containers, their files and kept volumes, and the node's tags. This is a separate
program because the CLI must not import the `workers` package.
"""

import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final

from docker import APIClient
from docker.errors import APIError

from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import mark_shutdown
from swarmd.system.commands import CommandError
from workers.agent.executors.docker import local_builds, networks, ownership, state
from workers.agent.executors.docker.container import OWNER_LABEL, TASK_ID_LABEL
from workers.agent.executors.docker.engine import connect
from workers.agent.executors.docker.errors import (
    ENGINE_ERRORS,
    PARSE_ERRORS,
    describe_invalid_response,
    translate,
)
from workers.agent.executors.docker.files import TaskFiles
from workers.agent.executors.docker.run_markers import RunMarker

_MAX_THREADS: Final = 32
_STOP_TIMEOUT: Final = 24 * 3600  # The caller enforces its own, shorter timeout.


def main(action: str, state_dir: StateDir) -> int:
    """Run the action on every engine. Print failures to stderr and return 1 if there are any."""
    owner = ownership.read_owner(state_dir)
    failed = False
    for address in ownership.engines(state_dir):
        try:
            if action == "list":
                _print_running(address, owner)
            else:
                _stop_all(address, owner, state_dir.tasks, remove=action == "remove")
        except ENGINE_ERRORS as error:
            failed = True
            sys.stderr.write(f"Docker engine {address}: {translate(error)}\n")
        except CommandError as error:
            failed = True
            sys.stderr.write(f"{error}\n")
        except PARSE_ERRORS as error:
            failed = True
            sys.stderr.write(f"Docker engine {address}: {describe_invalid_response(error)}\n")
    if action == "remove" and not failed:
        files = TaskFiles(owner)
        for task_id in files.task_ids():
            files.remove(task_id)
    return int(failed)


def _print_running(address: str, owner: str) -> None:
    with contextlib.closing(connect(address, timeout=_STOP_TIMEOUT)) as client:
        for summary in client.containers(filters={"label": [f"{OWNER_LABEL}={owner}"]}):
            sys.stdout.write(f"{summary['Id']}\n")


def _stop_all(address: str, owner: str, tasks_dir: Path, *, remove: bool) -> None:
    """Stop containers in parallel, because each may use its whole grace period.

    Raise one of `ENGINE_ERRORS`, or CommandError.
    """
    with (
        contextlib.closing(connect(address, timeout=_STOP_TIMEOUT)) as client,
        ThreadPoolExecutor(_MAX_THREADS) as pool,
    ):
        filters = {"label": [f"{OWNER_LABEL}={owner}"]}
        container_ids = [summary["Id"] for summary in client.containers(all=True, filters=filters)]
        list(pool.map(partial(_stop, client, tasks_dir, remove), container_ids))
        if remove:
            for network in client.networks(filters=filters):
                # Standalone containers keep running, but without the cluster's networks.
                for user in client.containers(all=True, filters={"network": [network["Name"]]}):
                    client.disconnect_container_from_network(user["Id"], network["Name"])
                networks.remove(client, network)
            for volume in client.volumes(filters)["Volumes"] or ():
                with contextlib.suppress(APIError):  # A standalone container may use it.
                    client.remove_volume(volume["Name"])
            _release_builds(client, local_builds.repository(owner))


def _release_builds(client: APIClient, repository: str) -> None:
    for image in client.images(repository):
        for name in (name for name in image["RepoTags"] if name.startswith(f"{repository}:")):
            with contextlib.suppress(APIError):  # Another container may use the image.
                client.remove_image(name)


def _stop(client: APIClient, tasks_dir: Path, remove: bool, container: str) -> None:
    """Stop a container with its configured signal and grace period, if it still exists."""
    try:
        if not remove:
            _mark_interrupted(client, tasks_dir, container)
        client.stop(container)
        if remove:
            client.remove_container(container, v=True, force=True)
    except APIError as error:
        if error.status_code not in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            raise  # Those two statuses mean that another client removed it or is removing it.


def _mark_interrupted(client: APIClient, tasks_dir: Path, container: str) -> None:
    inspected = client.inspect_container(container)
    current = state.read(inspected)
    task_id = inspected["Config"]["Labels"].get(TASK_ID_LABEL, "")
    if task_id.isalnum() and not current.has_exited:
        mark_shutdown(tasks_dir / task_id)
        with contextlib.suppress(OSError):  # a full disk must not prevent the stop
            RunMarker.INTERRUPTED.write(tasks_dir / task_id, current)


if __name__ == "__main__":
    _, action, root = sys.argv
    sys.exit(main(action, StateDir(Path(root))))
