"""Anonymous volumes, which the replacement of a task inherits only with `keep_volumes`.

A spec does not show those that its image declares. A swarmd node whose engine is in swarm mode,
as during a migration, therefore lists those of the engine's containers in its description.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from posixpath import normpath
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.rules.scheduling.node_problems import clean
from swarmd.rules.settings import options

SERVICE_LABEL: Final = "com.docker.swarm.service.id"
_PLUGIN: Final = "AnonymousVolume"
_GENERATED_NAME: Final = re.compile(r"[a-f0-9]{64}")


def are_kept(task: api.Task) -> bool:
    """Return whether a container's task inherits the volumes. A job's runs are independent."""
    return options.of_task(task).keep_volumes and not tasks.belongs_to_job(task)


def is_generated(name: str) -> bool:
    """Return whether Docker Engine has chosen a volume's name."""
    return bool(_GENERATED_NAME.fullmatch(name))


def in_mounts(mounts: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """Yield the paths of the anonymous volumes among a container's mounts, in Docker's JSON."""
    for mount in mounts:
        if is_generated(mount.get("Name") or ""):
            yield mount["Destination"]


def describe(description: api.NodeDescription, containers: Iterable[Mapping[str, Any]]) -> None:
    """Add the anonymous volumes of containers that belong to services."""
    names = {
        f"{container['Labels'][SERVICE_LABEL]} {path}"
        for container in containers
        for path in in_mounts(container.get("Mounts") or ())
    }
    for name in sorted(names):
        description.engine.plugins.add(type=_PLUGIN, name=name)


def reported(node: api.Node | None, service_id: str) -> Iterator[str]:
    """Yield the paths that a node has reported for a service."""
    for plugin in node.description.engine.plugins if node else ():
        owner, _, path = plugin.name.partition(" ")
        if plugin.type == _PLUGIN and owner == service_id:
            yield path


def describe_loss(spec: api.TaskSpec, found: Iterable[str]) -> str:
    """Describe the volumes that a replacement loses: the spec's, and those `found` elsewhere."""
    paths = set(map(normpath, found))
    for mount in spec.container.mounts:
        is_anonymous = mount.type == api.Mount.VOLUME and not mount.source
        (paths.add if is_anonymous else paths.discard)(normpath(mount.target))
    listed = clean(", ".join(sorted(paths)))
    return listed and (
        f"would lose its anonymous volume at {listed}: if the data matters, copy it to a named"
        " volume and mount that there"
    )
