"""The stored position of `swarmctl node roll`, which the client writes and the leader reads."""

import json
import os
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Self

from swarmd import api

NAME: Final = "swarmd.roll"
FORMAT: Final = "swarmd.roll/1"
REFRESH_LABEL: Final = "swarmd.roll.refreshed"
"""Marks a position that its client saves every REFRESH_SECONDS. One stored by 0.6.0 lacks it."""
REFRESH_SECONDS: Final = 20.0
RESUME_SECONDS: Final = 24 * 3600.0
"""After this time, the finished nodes are outdated, as when the next monthly roll starts."""
RETIREMENT: Final = "retire"
"""The digest of `swarmctl node retire`. It shares the position, so that it excludes a roll."""


class Step(StrEnum):
    """The next step on the current node."""

    UPDATE = "update"
    RESTART = "restart"
    RECOVER = "recover"
    LEAVE = "leave"
    """A retirement has moved everything, and the host may already have left."""


@dataclass(slots=True)
class Position:
    """The stored state of a roll. Nodes and services are named by their IDs."""

    digest: str
    id: str = field(default_factory=lambda: os.urandom(8).hex())
    running: dict[str, int] = field(default_factory=dict)
    """The working replicas of each service before the current node's turn."""
    degraded: list[str] = field(default_factory=list)
    """The nodes that had a problem before the roll."""
    finished: list[str] = field(default_factory=list)
    moved: list[str] = field(default_factory=list)
    """The services to rebalance."""
    node_id: str = ""
    step: str = Step.UPDATE
    boot_id: str = ""
    holder: str = ""
    is_challenged: bool = False

    @classmethod
    def parse(cls, resource: api.Resource) -> Self | None:
        """Return the position in a resource, or None if it has another format."""
        if resource.payload.type_url != FORMAT:
            return None
        return cls(**json.loads(resource.payload.value))
