"""Display the progress of services while a command waits for them.

A terminal shows a live status line for each service. Otherwise, a line is printed only to explain a
long delay.
"""

import contextlib
import sys
from collections.abc import Iterator

import click

from swarmd import api
from swarmd.ctl.output.table import printable
from swarmd.rules.releases.verdicts import Progress

_INTERRUPT_HINT = "Ctrl+C stops waiting, not the service"


class ProgressDisplay:
    """The latest progress of each service, displayed in order of first appearance."""

    def __init__(self, *, quiet: bool) -> None:
        self.last: dict[str, tuple[api.Service, Progress]] = {}
        self._advice: dict[str, str] = {}
        self._printed: set[str] = set()
        self._shown: set[str] = set()
        self._quiet = quiet
        self._live = None
        if sys.stderr.isatty() and not quiet:
            from swarmd.ctl.rollout import live_progress  # noqa: PLC0415 - slow to import

            self._live, self._render = live_progress.start(), live_progress.render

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
            self._live.update(self._render(()), refresh=True)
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
        entries = ((*entry, self._advice.get(key, "")) for key, entry in self.last.items())
        self._live.update(self._render(entries))
