"""Print advice while a command waits, and warnings when it has finished."""

import time
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import explain_wait, list_node_problems
from swarmd.ctl.rollout.progress import ProgressDisplay
from swarmd.ctl.rollout.separations import list_separations
from swarmd.rules.releases.verdicts import Progress

_BLOCKED_ADVICE_SECONDS: Final = 5.0
"""Time to wait before explaining a delay, if tasks report errors."""
_SLOW_ADVICE_SECONDS: Final = 30.0
"""Time to wait before explaining a delay, if there are no errors."""
_TRANSIENT_SECONDS: Final = 3.0


async def warn_of_node_problems(control: Control, service_ids: Collection[str]) -> None:
    """Print the failures that can affect services even if their tasks are running."""
    problems = await list_node_problems(control, service_ids)
    for line in problems + await list_separations(control, service_ids):
        warn(printable(line))


@dataclass(slots=True)
class Advisor:
    """Explains why one service is waiting, once the delay has lasted long enough."""

    control: Control
    display: ProgressDisplay
    _started_at: float = field(default_factory=time.monotonic)
    _advised_at: float = 0.0
    _reasons: dict[str, float] = field(default_factory=dict)  # when each reason first appeared

    async def advise(self, service: api.Service, progress: Progress) -> None:
        """Explain the delay if it has lasted long enough."""
        interval = _BLOCKED_ADVICE_SECONDS if progress.reasons else _SLOW_ADVICE_SECONDS
        now = time.monotonic()
        self._reasons = {reason: self._reasons.get(reason, now) for reason in progress.reasons}
        remaining = max(self._started_at, self._advised_at) + interval - now
        if self._reasons:  # a healthy start also waits briefly, for its network for example
            remaining = max(remaining, min(self._reasons.values()) + _TRANSIENT_SECONDS - now)
        if remaining <= 0:
            self.display.advise(service, await explain_wait(self.control, service, progress))
            self._advised_at = time.monotonic()
