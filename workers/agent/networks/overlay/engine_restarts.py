"""Keep unused networks while Docker Engine restarts.

If a bridge is deleted while the engine restores it, the engine keeps a record of the network that
no command can remove. After its next restart, it refuses the bridge's name and subnet for good.
"""

from typing import Final

from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.common.problems import Problems

RESTART_SECONDS: Final = 120.0


class EngineRestarts:
    """Treats the beginning of each outage as a restart. A longer outage must not block subnets."""

    def __init__(self, problems: Problems) -> None:
        self._problems = problems
        self._deadline: float | None = None

    def is_restarting(self, now: float) -> bool:
        if ProblemKind.CONTAINERS not in self._problems.current:
            self._deadline = None
            return False
        self._deadline = self._deadline or now + RESTART_SECONDS
        return now < self._deadline
