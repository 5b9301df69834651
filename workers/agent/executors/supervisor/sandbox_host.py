"""What this node can enforce, and what it must hide from a sandbox. Methods block."""

import contextlib
import os
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.config import NodeConfig
from swarmd.rules.runtime import confinement
from swarmd.rules.runtime.confinement import Level
from swarmd.state.artifact_dirs import ArtifactDirs, make_traversable
from swarmd.state.state_dir import StateDir
from swarmd.system.sandbox import sandbox_support
from swarmd.system.sandbox.sandbox_support import Obstacle
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor import resolver
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.sandbox import Paths
from workers.agent.executors.supervisor.temporary_space import TemporarySpace

_PRIVATE: Final = (
    *("/run", "/dev/shm"),  # noqa: S108 - sockets and secrets appear there at any time
    *("/etc/swarmd", "/var/lib/docker", "/var/lib/containerd"),
)


class SandboxHost:
    """The facts about this node that confined tasks depend on."""

    def __init__(
        self, link: Link, state_dir: StateDir, config: NodeConfig | None, clock: Clock
    ) -> None:
        self._link = link
        self.temporary = TemporarySpace(link, clock)
        self._apps = ArtifactDirs(state_dir)
        self._private = [*map(Path, _PRIVATE), state_dir.root, self._apps.root]
        if config is not None:
            self._private += _configured_directories(config)
        self._is_supported = False  # A failure is not cached: it may be a passing shortage.

    def describe(self, description: api.NodeDescription) -> None:
        """Advertise what this node can enforce."""
        confinement.describe(description, *self._support())

    def prepare(self, level: Level) -> None:
        """Raise RejectedError unless this node can enforce the level."""
        levels, reason = self._support()
        if level not in levels:
            raise RejectedError(f"sandbox: {reason}")
        if level is Level.SANDBOX:
            with contextlib.suppress(OSError):  # Only a directory that exists can be hidden.
                make_traversable(self._apps.root)

    def has_mounts(self) -> bool:
        """Return whether tasks can have their own mounts."""
        return Level.MOUNTS in self._support()[0]

    def paths(self) -> Paths:
        """Return the node's paths.

        A socket is hidden with its directory, because a mount on the socket itself would disappear
        when its server restarts.
        """
        supervisord = Path(self._link.url.removeprefix("unix://")).parent
        private = [*self._private, *([supervisord] if supervisord.is_absolute() else [])]
        canonical = sorted(set(map(os.path.realpath, private)))
        return Paths(
            canonical,
            resolver.linked_path(),
            copies=str(self._apps.writable),
            reserve=self.temporary.reserve,
        )

    def _support(self) -> tuple[list[Level], str]:
        """Return the available levels, and why the others are not."""
        if (obstacle := self._find_obstacle()) is None:
            return list(Level), ""
        return [Level.MOUNTS] if obstacle.allows_mounts else [], f"{obstacle.cause}; {obstacle.fix}"

    def _find_obstacle(self) -> Obstacle | None:
        if self._link.info is not None and self._link.info.uid:
            return sandbox_support.NOT_ROOT
        if self._is_supported:
            return None
        obstacle = sandbox_support.find_obstacle()
        self._is_supported = obstacle is None
        return obstacle


def _configured_directories(config: NodeConfig) -> list[Path]:
    addresses = [
        str(config.listen_control_api),
        *(address for address in config.listen_engine_api if address != "none"),
        *config.engine_addr,
        *(plugin.partition("=")[2] for plugin in config.csi_plugin),
    ]
    sockets = (text.rpartition("://")[2] for text in addresses if not text.startswith("tcp://"))
    directories = [Path(socket).parent for socket in sockets if socket]
    return directories + ([Path(config.engine_api_tls)] if config.engine_api_tls else [])
