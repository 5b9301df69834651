"""Which host processes are restricted to their networks, and the cgroups that identify them."""

import contextlib
import functools
from collections.abc import Iterator
from pathlib import Path

from swarmd import api
from swarmd.api import networks
from swarmd.rules import labels
from swarmd.rules.networking.endpoints import is_managed
from swarmd.rules.networking.private_networks import shares_host_network
from swarmd.rules.settings import options, spec_defaults
from workers.agent.executors.supervisor import cgroup


def is_isolated(task: api.Task) -> bool:
    """Return whether the task shares the host's network, but is restricted to its own."""
    if not attached_network_ids(task) or not shares_host_network(task):
        return False
    if (isolate := options.of_task(task).isolate) is not None:
        return isolate
    # Stacks of 0.8.0 and of Docker's clients do not set the option, and their default network is
    # open.
    return _has_chosen_network(task)


def is_isolated_by_choice(task: api.Task) -> bool:
    """Return whether its user has isolated the task, and so expects no clients on localhost."""
    is_default = "isolate" in spec_defaults.read_kept(task.service_annotations)
    return is_isolated(task) and (not is_default or _has_chosen_network(task))


def _has_chosen_network(task: api.Task) -> bool:
    network_ids = attached_network_ids(task)
    stack = task.service_annotations.labels.get(labels.STACK)
    return not stack or any(
        attachment.network.spec.annotations.name != f"{stack}_default"
        for attachment in task.networks
        if attachment.network.id in network_ids
    )


def attached_network_ids(task: api.Task) -> frozenset[str]:
    attached = (attachment.network for attachment in filter(is_managed, task.networks))
    return frozenset(network.id for network in attached if not networks.is_ingress(network))


def create_cgroup(instance: str, task_id: str) -> None:
    """Create a task's cgroup ahead of supervisord, so that rules can exist before it starts."""
    for root in cgroup_roots():
        with contextlib.suppress(OSError):
            (root / instance / task_id).mkdir(exist_ok=True)
            return


@functools.cache
def cgroup_mount() -> Path | None:
    """Return the mount point of cgroup v2, or None if the host has only cgroup v1."""
    mounts = cgroup.parse_mounts(Path("/proc/mounts").read_text())
    return next((mount.path for mount in mounts if mount.version == cgroup.V2), None)


def cgroup_roots() -> Iterator[Path]:
    """Yield the possible parents of supervisord's cgroup tree: in a systemd unit, or at the top."""
    if mount := cgroup_mount():
        own = cgroup.parse_own(Path("/proc/self/cgroup").read_text())
        if unit := cgroup.find_delegated(mount, own):
            yield unit / "swarmd"
        yield from mount.glob("system.slice/*/swarmd")
        yield mount / "swarmd"
