"""Run Supervisor's main loop without visiting every process group in every pass.

The loop sorts all groups, and asks each for its descriptors and its transitions. With thousands of
groups, that costs more than the event that woke the loop.
"""

from collections.abc import Callable, Mapping
from typing import Any

from supervisor.supervisord import Supervisor


def run_loop(supervisord: Any, select_groups: Callable[[], Mapping[Any, Any]]) -> None:
    """Like `supervisord.runforever`, but visit, and at the end stop, only the selected groups."""
    Supervisor.runforever(_LoopView(supervisord, select_groups))


class _LoopView:
    """A supervisord as its own loop sees it. Clients of its API still see all groups."""

    get_process_map = Supervisor.get_process_map

    def __init__(self, supervisord: Any, select_groups: Callable[[], Mapping[Any, Any]]) -> None:
        vars(self).update(_supervisord=supervisord, _select_groups=select_groups)

    @property
    def process_groups(self) -> Any:
        return self._select_groups()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._supervisord, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._supervisord, name, value)
