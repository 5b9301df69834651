"""Configs on disk, so that tasks can start after a reboot without a manager.

Secrets and templated configs are never written. Each config is one file, named by its ID.
"""

import asyncio
from collections.abc import Iterable
from pathlib import Path

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.state_dir import make_directory, remove_file, replace_file
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)


class ConfigCache:
    """A directory of configs. A missing or damaged file only makes its task wait for a manager."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._directory = directory
        self._configs: dict[str, api.Config] | None = None
        self._loop = ReconcileLoop("cache configs", self._reconcile, clock, kind=ProblemKind.AGENT)

    def load(self) -> dict[str, api.Config]:
        """Read the cached configs, by ID."""
        configs = {}
        for path in self._directory.glob("*"):
            try:
                config = api.Config.FromString(path.read_bytes())
            except (OSError, DecodeError) as error:
                log.warning("ignoring a cached config", extra=fields(file=path, reason=error))
                continue
            if config.id == path.name and config.HasField("spec"):
                configs[config.id] = config
        return configs

    def replace(self, configs: Iterable[api.Config]) -> None:
        """Cache these configs and delete all others, in the background."""
        cacheable = {
            config.id: config
            for config in configs
            if config.id.isalnum() and not config.spec.HasField("templating")
        }
        if self._configs is None or cacheable.keys() != self._configs.keys():
            self._configs = cacheable
            self._loop.wake()

    async def run(self) -> None:
        """Write changes until cancelled."""
        await self._loop.run()

    async def _reconcile(self, _is_resync: bool) -> None:
        if self._configs is not None:
            await asyncio.to_thread(self._write, self._configs)

    def _write(self, configs: dict[str, api.Config]) -> None:
        for path in self._directory.glob("*"):
            if path.name not in configs:
                remove_file(path)
        for config_id in configs.keys() - self.load().keys():
            make_directory(self._directory)
            replace_file(self._directory / config_id, configs[config_id].SerializeToString())
