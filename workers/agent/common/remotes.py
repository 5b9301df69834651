"""Weighted random selection of the manager to connect to.

As in SwarmKit, each observation moves a manager's weight halfway to the observed value. Managers
are chosen in proportion to their weight, so a failing one is rarely tried while another works.
"""

import asyncio
import math
from collections.abc import Iterable, Mapping
from random import Random
from typing import Final

from swarmd.errors import UnavailableError
from swarmd.state.peers_file import Remote

GOOD: Final = 10
BAD: Final = -10
_SMOOTHING: Final = 0.5
_MAX_WEIGHT: Final = 256
_BIAS: Final = 0.001  # Keeps failed managers selectable, because one may be the first to recover.


class Remotes:
    """The known managers and their weights."""

    def __init__(self, rng: Random, known: Iterable[Remote] = ()) -> None:
        self._rng = rng
        self._weights: dict[Remote, int] = {}
        self._preferred: tuple[Remote, ...] = ()
        self._available = asyncio.Event()
        for remote in known:
            self.observe(remote, GOOD)

    def address_of(self, node_id: str) -> str:
        """Return a manager's address, or an empty string if the node is not a known manager."""
        return next((remote.addr for remote in self._weights if remote.node_id == node_id), "")

    @property
    def weights(self) -> Mapping[Remote, int]:
        """The weight of each known manager."""
        return self._weights

    def prefer(self, addrs: Iterable[str]) -> None:
        """Select these addresses, such as the local manager's, for as long as they work."""
        self._preferred = tuple(Remote("", addr) for addr in addrs)
        for remote in self._preferred:
            self._weights.pop(remote, None)
            self.observe(remote, GOOD)

    def observe(self, remote: Remote, weight: int) -> None:
        """Record an observation: a positive weight for success, a negative one for failure."""
        clipped = max(-_MAX_WEIGHT, min(_MAX_WEIGHT, weight))
        previous = self._weights.get(remote, 0)
        self._weights[remote] = math.ceil(_SMOOTHING * clipped + (1 - _SMOOTHING) * previous)
        self._available.set()

    def observe_known(self, remote: Remote, weight: int) -> None:
        """Record an observation, unless the manager has been removed in the meantime."""
        if remote in self._weights:
            self.observe(remote, weight)

    def retain(self, remotes: Iterable[Remote]) -> None:
        """Remove all managers except these and the preferred ones."""
        retained = {*remotes, *self._preferred}
        self._weights = {
            remote: weight for remote, weight in self._weights.items() if remote in retained
        }

    async def wait_any(self) -> None:
        """Return once at least one manager is known."""
        while not self._weights:
            self._available.clear()
            await self._available.wait()

    def select(self) -> Remote:
        """Choose a manager. Raise UnavailableError if none is known."""
        for remote in self._preferred:
            if self._weights.get(remote, BAD) > 0:
                return remote
        if not self._weights:
            raise UnavailableError("no manager of this swarm is known")
        weights = [max(weight, 0) + _BIAS for weight in self._weights.values()]
        return self._rng.choices(list(self._weights), weights)[0]
