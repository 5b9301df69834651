"""Draw the progress of services on a terminal. Rich is slow to import, so only that uses it."""

from collections.abc import Iterable

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from swarmd import api
from swarmd.ctl.output.render import color_state
from swarmd.ctl.output.table import printable
from swarmd.rules.releases.reports import summarize
from swarmd.rules.releases.verdicts import Progress, Verdict


def start() -> Live:
    """Start a display on standard error that disappears when it is stopped."""
    live = Live(console=Console(stderr=True, highlight=False), transient=True)
    live.start()
    return live


def render(entries: Iterable[tuple[api.Service, Progress, str]]) -> Group:
    """Return the lines for each service, its progress and its advice."""
    return Group(*(line for entry in entries for line in _render(*entry)))


def _render(service: api.Service, progress: Progress, advice: str) -> list[Text]:
    line = Text(f"{service.spec.annotations.name}: {summarize(service, progress)}")
    if progress.verdict is Verdict.CONVERGED:
        line.append(", checking that they stay up", style="dim")
    for state_name, count in progress.states.items():
        if state_name.lower() != progress.goal:
            line.append(f"  {count} ").append(state_name, style=color_state(state_name).color)
    details = (advice,) if advice else progress.reasons
    return [line, *(Text(f"  {printable(detail)}") for detail in details)]
