"""An engine's last description of itself, for the time in which it does not answer.

A node that left out its GPUs and labels while its engine restarts would lose the tasks that need
them, though they go on. So they stay reported, even after a restart of the agent. New tasks are
another matter: after a minute without an answer the node offers no engine, and they go elsewhere.
"""

import contextlib
import json
from pathlib import Path
from typing import Any, Final

from google.protobuf import json_format

from swarmd import api
from swarmd.clock import Clock
from swarmd.state.state_dir import replace_file

_OFFERED_SECONDS: Final = 60.0


class DescriptionCache:
    """The last description of one engine; all engines share the file, by address."""

    def __init__(self, path: Path, address: str, clock: Clock) -> None:
        self._path = path
        self._address = address
        self._clock = clock
        self._told = self._read()
        self._told_at = clock.monotonic()

    def save(self, answer: api.NodeDescription) -> None:
        """It answered."""
        self._told_at = self._clock.monotonic()
        if answer != self._told:
            self._told = answer
            everyone = {**_load(self._path), self._address: json_format.MessageToDict(answer)}
            with contextlib.suppress(OSError):  # a full disk is reported elsewhere
                replace_file(self._path, json.dumps(everyone).encode())

    def load(self) -> api.NodeDescription | None:
        """Its last description; None where it never answered."""
        if self._told is None or self._clock.monotonic() - self._told_at < _OFFERED_SECONDS:
            return self._told
        found = api.NodeDescription()
        found.CopyFrom(self._told)
        del found.engine.plugins[:]
        return found

    def _read(self) -> api.NodeDescription | None:
        found = _load(self._path).get(self._address)
        try:
            return None if found is None else json_format.ParseDict(found, api.NodeDescription())
        except (json_format.ParseError, TypeError):  # of another version
            return None


def _load(path: Path) -> dict[str, Any]:
    """The file is only a cache: a damaged one counts as missing."""
    try:
        found = json.loads(path.read_text())
    except (OSError, ValueError):
        return {}
    return found if isinstance(found, dict) else {}
