"""Cache an engine's description for use while the engine is unreachable.

If a node stopped reporting its GPUs and labels during an engine restart, it would lose the running
tasks that require them. They are therefore cached, even across agent restarts. Plugins are dropped
after a minute without a response, so that managers schedule new tasks elsewhere.
"""

import json
from pathlib import Path
from typing import Any, Final

from google.protobuf import json_format

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.state.mirror_writer import MirroredFile

_PLUGIN_TTL_SECONDS: Final = 60.0


class DescriptionCache:
    """The last description of one engine. All engines share one file, keyed by address."""

    def __init__(self, path: Path, address: str, clock: Clock) -> None:
        self._file = MirroredFile(path)
        self._address = address
        self._clock = clock
        self._description = self._read()
        self._updated_at = clock.monotonic()

    def save(self, description: api.NodeDescription) -> None:
        """Store a description that the engine has just returned."""
        self._updated_at = self._clock.monotonic()
        if description != self._description:
            self._description = description
            entries = {
                **_read_entries(self._file),
                self._address: json_format.MessageToDict(description),
            }
            self._file.write(json.dumps(entries).encode())

    def load(self) -> api.NodeDescription | None:
        """Return the cached description, or None if the engine has never responded."""
        if (
            self._description is None
            or self._clock.monotonic() - self._updated_at < _PLUGIN_TTL_SECONDS
        ):
            return self._description
        stale = api.NodeDescription()
        stale.CopyFrom(self._description)
        del stale.engine.plugins[:]
        return stale

    def _read(self) -> api.NodeDescription | None:
        entry = _read_entries(self._file).get(self._address)
        if not isinstance(entry, dict):
            return None
        try:
            return json_format.ParseDict(entry, api.NodeDescription())
        except (json_format.ParseError, TypeError):  # Written by a different version.
            return None


def _read_entries(file: MirroredFile) -> dict[str, Any]:
    """Read the cache file, treating a corrupt file as empty."""
    try:
        entries = json.loads(file.load())
    except (OSError, ValueError):
        return {}
    return entries if isinstance(entries, dict) else {}
