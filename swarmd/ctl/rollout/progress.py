"""Display the progress of services while a command waits for them.

A terminal shows a live status line for each service. Otherwise, a line is printed only to explain a
long delay.
"""

import contextlib
from collections.abc import Iterator

import click
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from swarmd import api
from swarmd.api.releases.reports import summarize
from swarmd.api.releases.verdicts import Progress, Verdict
from swarmd.ctl.output.render import color_state
from swarmd.ctl.output.table import printable

_INTERRUPT_HINT = "Ctrl+C stops waiting, not the service"


class ProgressDisplay:
    """The latest progress of each service, displayed in order of first appearance."""

    def __init__(self, *, quiet: bool) -> None:
        self.last: dict[str, tuple[api.Service, Progress]] = {}
        self._advice: dict[str, str] = {}
        self._printed: set[str] = set()
        self._shown: set[str] = set()
        self._quiet = quiet
        console = Console(stderr=True, highlight=False)
        self._live: Live | None = None
        if console.is_terminal and not quiet:
            self._live = Live(console=console, transient=True)
            self._live.start()

    def show(self, service: api.Service, progress: Progress) -> None:
        """Record a service's progress and refresh the display."""
        previous = self.last.get(service.id)
        self.last[service.id] = service, progress
        self._shown.add(service.id)
        if previous and previous[1].reasons != progress.reasons:
            self._advice.pop(service.id, None)
        self._refresh()

    def advise(self, service: api.Service, advice: str) -> None:
        """Show the reason for a delay, without repeating earlier messages."""
        name = service.spec.annotations.name
        if self._live:
            self._advice[service.id] = f"{advice}. {_INTERRUPT_HINT}"
            self._refresh()
        elif not self._quiet and advice not in self._printed:
            suffix = "" if self._printed else f". {_INTERRUPT_HINT}"
            self._printed.add(advice)
            click.echo(f"{name}: waiting: {printable(advice)}{suffix}", err=True)

    @contextlib.contextmanager
    def replacing(self) -> Iterator[None]:
        """Clear the display so that lines can be printed, and keep only the services shown next."""
        if self._live:
            self._live.update(Group(), refresh=True)
        self._shown.clear()
        yield
        self.last = {key: entry for key, entry in self.last.items() if key in self._shown}
        self._refresh()

    def close(self) -> None:
        if self._live:
            self._live.stop()

    def _refresh(self) -> None:
        if self._live is None:
            return
        lines = [
            line
            for service, progress in self.last.values()
            for line in _render(service, progress, self._advice.get(service.id, ""))
        ]
        self._live.update(Group(*lines))


def _render(service: api.Service, progress: Progress, advice: str) -> list[Text]:
    line = Text(f"{service.spec.annotations.name}: {summarize(service, progress)}")
    if progress.verdict is Verdict.CONVERGED:
        line.append(", checking that they stay up", style="dim")
    for state_name, count in progress.states.items():
        if state_name.lower() != progress.goal:
            line.append(f"  {count} ").append(state_name, style=color_state(state_name).color)
    details = (advice,) if advice else progress.reasons
    return [line, *(Text(f"  {printable(detail)}") for detail in details)]
