"""The steps of a `swarmd restart` that changes the version of a running manager."""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from typing import Final

from swarmd import __version__, api
from swarmd.api import nodes, tasks
from swarmd.cli import lifecycle
from swarmd.cli.node_report import NodeReport
from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import connect
from swarmd.ctl.client.reconnection import optional
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.settings import Settings
from swarmd.errors import FailedPreconditionError, UnavailableError
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import read_tasks
from swarmd.system.service_managers.endpoint_variables import is_endpoint
from swarmd.system.versions import OLDEST_LIVE

_MANAGER_SECONDS: Final = 10.0


@contextlib.contextmanager
def switching(report: NodeReport, state_dir: StateDir, timeout: float) -> Iterator[None]:
    """Check the cluster before the restart, and wait for the Supervisor endpoints after it.

    An endpoint exits when the node's version changes, and the agent starts the new one.
    """
    _check_cluster(report)
    old = _find_endpoints(state_dir)
    yield
    lifecycle.wait(
        lambda: dict(old).keys() <= dict(_find_endpoints(state_dir) - old).keys(),
        time.monotonic() + timeout,
        "the endpoint of a supervisord.conf did not restart",
    )


def _check_cluster(report: NodeReport) -> None:
    """Refuse to add a third version. The previous version's `node roll` does not check that."""
    members = asyncio.run(_list_nodes(report.facts.get("control_api", "")))
    if names := ", ".join(sorted(map(display_name, filter(nodes.is_outdated, members)))):
        raise FailedPreconditionError(
            f"cannot switch to swarmd {__version__} while {names} runs a version before"
            f" {OLDEST_LIVE}: upgrade there first. This node keeps running"
        )


async def _list_nodes(socket: str) -> list[api.Node]:
    """Return no nodes if the manager does not respond, because a restart may be its repair."""
    with optional(), contextlib.suppress(TimeoutError):
        async with time_limit(_MANAGER_SECONDS), connect(Settings(socket)) as control:
            return await list_all(control, "node")
    return []


def _find_endpoints(state_dir: StateDir) -> set[tuple[str, int]]:
    """Return the service ID and PID of each running Supervisor endpoint."""
    with contextlib.suppress(UnavailableError):  # The restart replaces a damaged database.
        return {
            (task.service_id, task.status.container.pid)
            for task in read_tasks(state_dir)
            if tasks.is_running(task) and is_endpoint(task.spec.container.env)
        }
    return set()
