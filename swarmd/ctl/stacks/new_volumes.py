"""Check that the containers that are new to a cluster or a node can find their existing data."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import images, nodes
from swarmd.common.clock import Clock
from swarmd.ctl.stacks import local_engine
from swarmd.errors import FailedPreconditionError
from swarmd.features import docker_objects
from swarmd.rules import labels, volumes
from swarmd.rules.display import words
from swarmd.rules.runtime import anonymous_volumes

_REPORT_SECONDS: Final = 25.0  # An agent lists its volumes every 20 seconds.


async def check(
    specs: Sequence[api.ServiceSpec],
    list_nodes: Callable[[], Awaitable[Sequence[api.Node]]],
    clock: Clock,
    local_node_id: str = "",
) -> list[str]:
    """Label the specs whose bind mounts are on the client's node, and return warnings.

    Raise FailedPreconditionError if several nodes have a service's volume.
    """
    specs = list(filter(_may_miss_its_data, specs))
    if not specs or len(members := await list_nodes()) < 2:  # noqa: PLR2004
        return []
    for spec in specs:
        if local_node_id and spec.replicated.replicas <= 1 and _has_paths_here(spec):
            spec.annotations.labels[labels.FILES_NODE] = local_node_id
    mounts = [mount for spec in specs for mount in _data_mounts(spec, api.Mount.VOLUME)]
    local = await asyncio.to_thread(local_engine.query, _list_unmanaged)
    # An external volume has no labels. Like a local one, it may have been restored a moment ago.
    expected = {m.source for m in mounts if m.source in local or not m.volume_options.labels}
    deadline = clock.monotonic() + _REPORT_SECONDS
    while not all(_hosts(members, name) for name in expected) and clock.monotonic() < deadline:
        await clock.sleep(1)
        members = await list_nodes()
    for name in sorted({mount.source for mount in mounts}):
        if len(hosts := _hosts(members, name)) > 1:
            raise FailedPreconditionError(
                f"the volume {name} exists on {words.listed(hosts)}: remove the outdated copies, or"
                " give its services a placement constraint such as node.hostname==NAME"
            )
    return [
        *(
            f"no server reports the volume {name}, so it may start empty"
            for name in sorted(expected)
            if not _hosts(members, name)
        ),
        *(text for spec in specs for text in _describe_risks(spec)),
    ]


def describe_anonymous(stack: str, added: Collection[str]) -> list[str]:
    """Name the anonymous volumes that these services have under Docker Compose. Blocks."""

    def find(client: Any) -> set[str]:
        selector = {"label": f"com.docker.compose.project={stack}"}
        return {
            f"{name} starts with an empty {mount['Destination']}, because Docker Compose keeps"
            f" that in the anonymous volume {mount['Name']}. To keep its data, mount that volume"
            " as an external one"
            for container in client.containers(all=True, filters=selector)
            if (name := f"{stack}_{container['Labels'].get('com.docker.compose.service')}") in added
            for mount in container["Mounts"]
            if anonymous_volumes.is_generated(mount.get("Name", ""))
        }

    return sorted(local_engine.query(find))


async def require_on(
    spec: api.ServiceSpec, get_node: Callable[[], Awaitable[api.Node]], clock: Clock
) -> None:
    """Raise FailedPreconditionError if a node lacks one of the service's named volumes."""
    if images.is_host(spec.task.container.image):
        return
    # The engine creates a volume with options, such as a device, from those.
    mounts = _data_mounts(spec, api.Mount.VOLUME)
    names = {item.source for item in mounts if not item.volume_options.driver_config.options}
    deadline = clock.monotonic() + _REPORT_SECONDS
    while (node := (await get_node()).description).HasField("all_volumes"):
        if not (missing := names.difference(node.all_volumes.names)):
            return
        if clock.monotonic() >= deadline:
            raise FailedPreconditionError(
                f"{node.hostname} has no volume {min(missing)}: copy the data to a volume with"
                " this name, or use --empty to start without it"
            )
        await clock.sleep(1)


def _may_miss_its_data(spec: api.ServiceSpec) -> bool:
    """Return whether it is a container with local data, and the scheduler chooses its node."""
    placement = spec.task.placement
    is_placed = placement.constraints or placement.max_replicas or not spec.HasField("replicated")
    is_container = not images.is_host(spec.task.container.image)
    return is_container and not is_placed and bool(volumes.local_data(spec.task))


def _data_mounts(spec: api.ServiceSpec, kind: api.Mount.Type.ValueType) -> list[api.Mount]:
    data = {name for name in volumes.local_data(spec.task) if "{{" not in name}
    return [
        item for item in spec.task.container.mounts if item.type == kind and item.source in data
    ]


def _has_paths_here(spec: api.ServiceSpec) -> bool:
    """Return whether the service writes to a bind mount, and this host has all of their paths."""
    paths = (item.source for item in spec.task.container.mounts if item.type == api.Mount.BIND)
    return bool(_data_mounts(spec, api.Mount.BIND)) and all(map(os.path.exists, paths))


def _describe_risks(spec: api.ServiceSpec) -> Iterator[str]:
    name = spec.annotations.name
    paths = [mount.source for mount in _data_mounts(spec, api.Mount.BIND)]
    if paths and labels.FILES_NODE not in spec.annotations.labels:
        yield (
            f"{name} starts on any node that has {words.listed(paths)}: to choose the one with its"
            " data, add a placement constraint such as node.hostname==NAME"
        )


def _hosts(members: Sequence[api.Node], volume: str) -> list[str]:
    usable = (node.description for node in members if not nodes.is_drained(node))
    return sorted(item.hostname for item in usable if volume in item.volumes)


def _list_unmanaged(client: Any) -> set[str]:
    return set(docker_objects.describe_volumes(client.volumes()).volumes)
