"""Build the node description that is sent to managers: platform, resources and engines."""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable
from typing import Final

import psutil

import swarmd
from swarmd import api
from swarmd.api.nodes import QUORUM_PLUGIN
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, InvalidArgumentError, SwarmError
from swarmd.rules.scheduling import resources
from swarmd.rules.settings import kinds
from swarmd.system.etcd_program import require_etcd

_NANO: Final = 1_000_000_000


class Describer:
    """A builder of node descriptions. It measures every time, because the host can change."""

    def __init__(
        self, config: NodeConfig, add_engines: Callable[[api.NodeDescription], Awaitable[None]]
    ) -> None:
        """Initialize the builder. Raise CannotBootError for invalid --generic-node-resources."""
        self._host = describe_host(config.hostname)
        self._store = config.store
        self._labels = dict(label.partition("=")[::2] for label in config.label)
        self._generic = _generic(config.generic_node_resources)
        self._add_engines = add_engines

    async def describe(self) -> api.NodeDescription:
        """Return the current node description."""
        with contextlib.suppress(OSError):  # Out of descriptors: keep the previous resources.
            self._host = describe_host(self._host.hostname)
        description = api.NodeDescription()
        description.CopyFrom(self._host)
        description.resources.generic.extend(self._generic)
        version, _ = await asyncio.gather(
            asyncio.to_thread(_etcd_version, self._store), self._add_engines(description)
        )
        if version:
            description.engine.plugins.add(type=QUORUM_PLUGIN, name=f"etcd-{version}")
        kinds.describe(description)
        description.engine.labels.update(self._labels)
        return description


def describe_host(hostname: str) -> api.NodeDescription:
    """Describe the host's platform and resources, without its engines."""
    uname = os.uname()
    return api.NodeDescription(
        hostname=hostname,
        platform=api.Platform(architecture=uname.machine, os=uname.sysname.lower()),
        resources=api.Resources(
            nano_cpus=(psutil.cpu_count() or 1) * _NANO,
            memory_bytes=psutil.virtual_memory().total,
        ),
        engine=api.EngineDescription(engine_version=swarmd.__version__),
    )


def _etcd_version(store: str) -> str:
    """Return the etcd version, or an empty string if this node cannot join a manager quorum."""
    try:
        return require_etcd(store).version
    except CannotBootError:
        return ""


def _generic(text: str) -> list[api.GenericResource]:
    try:
        return resources.parse(text) if text else []
    except InvalidArgumentError as error:
        msg = f"--generic-node-resources {text}: {error}"
        raise CannotBootError(msg) from error


class DescriptionChangedError(SwarmError):
    """The node description changed, so the agent must register again. Not a failure."""
