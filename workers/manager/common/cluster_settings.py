"""Read and change the cluster settings in the store."""

import functools
from collections.abc import Mapping
from typing import Any

from swarmd.api.protos.settings_pb2 import (
    GetSettingsRequest,
    Setting,
    SettingsResponse,
    UpdateSettingsRequest,
)
from swarmd.api.protos.settings_pb2_grpc import SettingsServicer
from swarmd.common.logs import fields, get_logger
from swarmd.rules.settings import cluster_settings
from swarmd.rules.settings.cluster_settings import DEFINITIONS, ClusterSettings
from swarmd.store import ReadTx, Store, WriteTx

log = get_logger(__name__)


def read(tx: ReadTx) -> ClusterSettings:
    """Return the current settings."""
    return _parse(tuple(_stored(tx).items()))


def write(tx: WriteTx, values: Mapping[str, str]) -> None:
    """Store valid values. An empty value restores the default."""
    for name, text in sorted(values.items()):
        old = tx.settings.get(name)
        if not (value := text.strip()):
            if old is not None:
                tx.settings.delete(name)
        elif old is None:
            tx.settings.create(Setting(id=name, value=value))
        elif old.value != value:
            tx.settings.update(Setting(id=name, meta=old.meta, value=value))


def _stored(tx: ReadTx) -> dict[str, str]:
    return {setting.id: setting.value for setting in tx.settings.find()}


@functools.lru_cache(maxsize=1)
def _parse(values: tuple[tuple[str, str], ...]) -> ClusterSettings:
    return cluster_settings.from_stored(dict(values))


class SettingsApi(SettingsServicer):
    """The Settings gRPC service."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def GetSettings(self, request: GetSettingsRequest, context: Any) -> SettingsResponse:
        return self._response()

    async def UpdateSettings(
        self, request: UpdateSettingsRequest, context: Any
    ) -> SettingsResponse:
        cluster_settings.validate(request.values)
        await self._store.update(functools.partial(write, values=request.values))
        log.info("cluster settings changed", extra=fields(names=",".join(sorted(request.values))))
        return self._response()

    def _response(self) -> SettingsResponse:
        stored = _stored(self._store.view())
        return SettingsResponse(
            values={
                name: setting.display(stored.get(name, "")) for name, setting in DEFINITIONS.items()
            }
        )
