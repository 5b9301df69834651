"""The reasons to refuse a roll before it changes a node."""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.data_pb2 import ListDataRequest
from swarmd.api.protos.deployments_pb2 import ListDeploymentsRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.servers.logins import NodeHost
from swarmd.ctl.servers.roll.job import Job
from swarmd.rules.releases import deployments
from swarmd.rules.scheduling import node_problems, pairs
from swarmd.security import unlock_key
from swarmd.state import locations
from swarmd.system.processes.boot_ids import kernel_boot_id
from swarmd.system.versions import OLDEST_LIVE, OLDEST_PLUGIN, is_older

_MIN_SAFE_MANAGERS: Final = 3


def describe_quorum_loss(members: Iterable[api.Node]) -> str:
    """Return the consequence of restarting a manager, or "" if the quorum survives it."""
    count = sum(map(nodes.is_manager, members))
    if count >= _MIN_SAFE_MANAGERS:
        return ""
    return (
        f"With {'one manager' if count == 1 else 'two managers'}, each manager's restart loses the"
        " quorum. Until it is back, commands fail, no task moves, and at-most-one tasks can stop."
    )


def find_version_gaps(members: Iterable[api.Node], version: str) -> Iterator[str]:
    """Yield what is too old to run beside the version that a roll installs, which may be unknown.

    A cluster spans only two versions, so this concerns every node, not only those that remain.
    """
    if is_older(version, OLDEST_LIVE):
        yield _describe_too_old(version)
    elif not version or is_older(OLDEST_LIVE, version):  # Any command may upgrade swarmd.
        for node in members:
            name, plugin = display_name(node), node_problems.plugin_version(node)
            if nodes.is_outdated(node):
                yield (
                    f"{name} runs a swarmd before {OLDEST_LIVE}: roll to {OLDEST_LIVE} first, or"
                    " run `swarmd stop --tasks` on all such nodes before you upgrade them"
                )
            elif version and is_older(plugin, OLDEST_PLUGIN):
                yield (
                    f"{name} runs the plugin of swarmd {plugin}, but {version} needs"
                    f" {OLDEST_PLUGIN}: first run `swarmctl node roll --reboot`, or"
                    " `swarmd stop --tasks` and `swarmd start` there"
                )


def _describe_too_old(version: str) -> str:
    return f"swarmd {version} is too old: install {OLDEST_LIVE} or later"


async def find_obstacles(
    control: Control, job: Job, targets: Sequence[tuple[api.Node, NodeHost]]
) -> list[str]:
    """Return why these nodes cannot be restarted or rebooted, each with its fix."""
    found = list[str]()
    key = (await control.ca.GetUnlockKey(api.GetUnlockKeyRequest())).unlock_key
    for node, server in targets:
        if not job.version and is_older(server.installed, OLDEST_LIVE):
            found.append(f"{display_name(node)}: {_describe_too_old(server.installed)}")
        if job.reboot:
            found += _reboot_obstacles(node, server)
        if key and nodes.is_manager(node) and not await _has_unlock_key(server, key):
            found.append(
                f"{display_name(node)} would come back locked: run `swarmctl cluster update"
                " --no-autolock`, and enable it again after the roll"
            )
    if any(is_older(job.version or server.installed, server.running) for _, server in targets):
        found += await _find_unfinished(control)
    return found


async def _find_unfinished(control: Control) -> list[str]:
    """Name the operations whose remaining steps a leader of the previous version may not know."""
    data = await control.data.ListData(ListDataRequest())
    history = await control.deployments.ListDeployments(ListDeploymentsRequest())
    moves = [
        f"the data of {directory.replica} is moving: let the move finish"
        for directory in data.directories
        if directory.state == "moving"
    ]
    return moves + [
        f"the {deployments.title(deployment)} is running: let it finish, or cancel it"
        for deployment in filter(deployments.is_active, history.deployments)
    ]


def _reboot_obstacles(node: api.Node, server: NodeHost) -> Iterator[str]:
    name = display_name(node)
    with contextlib.suppress(OSError):  # the client need not run Linux
        if server.boot_id == kernel_boot_id():
            yield (
                f"{name} runs this command, and would reboot: run it on a machine outside the"
                " cluster, with --host ssh://MANAGER"
            )
    if server.is_unit_disabled:
        yield f"{name} would not start swarmd at boot: run `systemctl enable swarmd` there"
    if pairs.partner_id(node):
        yield f"{name} shares its host with a Docker Engine node: finish the migration first"


async def _has_unlock_key(server: NodeHost, key: bytes) -> bool:
    script = f"grep -sFf - {locations.SYSTEM.config} | grep -qiE '^\\s*unlock[-_]key'"
    return not (await server.shell.run(script, unlock_key.encode(key).encode())).status
