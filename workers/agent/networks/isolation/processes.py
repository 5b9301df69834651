"""Find the cgroups and network attachments of the host processes to isolate."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.rules.networking.endpoints import is_managed
from swarmd.rules.settings import options
from workers.agent.executors.supervisor.isolation import (
    attached_network_ids,
    cgroup_mount,
    cgroup_roots,
)
from workers.agent.executors.supervisor.port_allocator import PORT_RANGE

_NFT_CGROUP_ROOT: Final = "/sys/fs/cgroup"  # even if cgroup v2 is mounted elsewhere


@dataclass(frozen=True, slots=True)
class Process:
    """A host process whose traffic is filtered."""

    task_id: str
    cgroup: str
    """The path of its cgroup, as nft expects it."""
    level: int
    """The depth of that cgroup."""
    cgroup_id: int
    """The ID that the kernel matches. It changes if the cgroup is recreated at the same path."""
    networks: frozenset[str]
    ingress_address: str
    host_ports: frozenset[tuple[str, str]]
    """The protocol and number or range of each port that is published in host mode."""


class ProcessFinder:
    """Locates the cgroups of tasks. Its methods block."""

    def __init__(self) -> None:
        self._paths: dict[str, Path] = {}

    def find(self, tasks: Iterable[api.Task]) -> tuple[Process, ...]:
        """Return the tasks that have a cgroup. The others have not started or have exited."""
        mount, processes = cgroup_mount(), []
        known, self._paths = self._paths, {}
        for task in tasks:
            matches = (path for root in cgroup_roots() for path in root.glob(f"*/{task.id}"))
            with contextlib.suppress(OSError):
                if mount and (path := known.get(task.id) or next(matches, None)):
                    processes.append(_describe(task, path, mount))
                    self._paths[task.id] = path
        return tuple(processes)


def sample() -> tuple[Process, ...]:
    """Return a process whose rules load on any host with cgroup v2, but match nothing."""
    mount = cgroup_mount()
    return (replace(_describe(api.Task(), mount, mount), level=1),) if mount else ()


def _describe(task: api.Task, path: Path, mount: Path) -> Process:
    ingress_addresses = (
        attachment.addresses[0].partition("/")[0]
        for attachment in filter(is_managed, task.networks)
        if networks.is_ingress(attachment.network)
    )
    return Process(
        task_id=task.id,
        cgroup=os.path.relpath(path, _NFT_CGROUP_ROOT),
        level=len(path.relative_to(mount).parts),
        cgroup_id=path.stat().st_ino,
        networks=attached_network_ids(task),
        ingress_address=next(ingress_addresses, ""),
        host_ports=frozenset(host_ports(task)),
    )


def host_ports(task: api.Task) -> Iterator[tuple[str, str]]:
    """Yield the protocol and number or range of each port that is published in host mode."""
    for port in task.endpoint.ports:
        if port.publish_mode == api.PortConfig.PublishMode.HOST:
            protocol = api.PortConfig.Protocol.Name(port.protocol).lower()
            if options.of_task(task).auto_port:
                yield protocol, f"{PORT_RANGE[0]}-{PORT_RANGE[-1]}"
            for number in filter(None, (port.published_port, port.target_port)):
                yield protocol, str(number)
