"""How far services are: a live line for each on a terminal, a line now and then elsewhere.

Where nothing changes for a while, it is said why, and what helps: nobody waits without a word.
"""

import click
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from swarmd import api
from swarmd.api import services as questions
from swarmd.ctl.output.render import color_state
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.verdicts import Progress, Verdict

_ONLY_WAITING = "Ctrl+C stops waiting, not the service"


class ProgressDisplay:
    """What is known of each service, by id, in the order in which they are first shown."""

    def __init__(self, *, quiet: bool) -> None:
        self.last: dict[str, tuple[api.Service, Progress]] = {}
        self._advice: dict[str, str] = {}
        self._said: set[str] = set()
        self._quiet = quiet
        console = Console(stderr=True, highlight=False)
        self._live: Live | None = None
        if console.is_terminal and not quiet:
            self._live = Live(console=console, transient=True)
            self._live.start()

    def show(self, service: api.Service, progress: Progress) -> None:
        """Show how far it is now."""
        before = self.last.get(service.id)
        self.last[service.id] = service, progress
        if before and before[1].reasons != progress.reasons:
            self._advice.pop(service.id, None)
        self._refresh()

    def advise(self, service: api.Service, advice: str) -> None:
        """Say why it has been waiting for so long, unless that was said already."""
        name = service.spec.annotations.name
        if self._live:
            self._advice[service.id] = f"{advice}. {_ONLY_WAITING}"
            self._refresh()
        elif not self._quiet and advice not in self._said:
            end = "" if self._said else f". {_ONLY_WAITING}"
            self._said.add(advice)
            click.echo(f"{name}: waiting: {printable(advice)}{end}", err=True)

    def close(self) -> None:
        if self._live:
            self._live.stop()

    def _refresh(self) -> None:
        if self._live is None:
            return
        lines = [
            line
            for service, progress in self.last.values()
            for line in _lines(service, progress, self._advice.get(service.id, ""))
        ]
        self._live.update(Group(*lines))


def summarize(service: api.Service, progress: Progress) -> str:
    """How many of the wanted tasks run, and during an update how many are new."""
    text = f"{progress.converged} of {progress.desired} {progress.goal}"
    if questions.update_under_way(service):
        text += f", {progress.updated} of {progress.desired} updated"
        if watching := questions.update_watches(service):
            text += f", {watching}"
    return text


def _lines(service: api.Service, progress: Progress, advice: str) -> list[Text]:
    line = Text(f"{service.spec.annotations.name}: {summarize(service, progress)}")
    if progress.verdict is Verdict.CONVERGED:
        line.append(", checking that they stay up", style="dim")
    for state_name, count in progress.states.items():
        if state_name.lower() != progress.goal:
            line.append(f"  {count} ").append(state_name, style=color_state(state_name).color)
    below = (advice,) if advice else progress.reasons
    return [line, *(Text(f"  {printable(one)}") for one in below)]
