"""Name the programs whose code is in a user's directory, and so in no revision."""

from collections.abc import Iterable

from swarmd import api
from swarmd.api import images, services
from swarmd.ctl.output.render import daily_command
from swarmd.rules.display import words
from swarmd.rules.lifecycle import stopping
from swarmd.rules.program_names import name_of
from swarmd.rules.releases.artifacts import runs_own_code


def describe_rollback(restored: Iterable[api.Service]) -> str:
    """Return what a rollback has not restored, or ""."""
    own = [item for item in restored if runs_own_code(item.spec) and not _has_moved(item)]
    if not own:
        return ""
    text = (
        f"This restored the settings of {words.listed([name_of(item) for item in own])}, not the"
        f" code{_place(own)}. To undo a change of the code, restore its files"
    )
    return f"{text} and run {restart}" if (restart := _restart_command(own)) else text


def describe_unchanged(unchanged: Iterable[api.Service]) -> str:
    """Return how to load the edited code that a deployment does not notice, or ""."""
    own = [item for item in unchanged if runs_own_code(item.spec)]
    restart = _restart_command(own)
    return restart and f"If you have edited the code{_place(own)}, run {restart} to load it"


def _has_moved(service: api.Service) -> bool:
    """Return whether the rollback has changed its directory, as to an earlier release."""
    return service.previous_spec.task.container.dir not in ("", service.spec.task.container.dir)


def _place(own: list[api.Service]) -> str:
    containers = [item.spec.task.container for item in own]
    directories = {item.dir if images.is_host(item.image) else "" for item in containers}
    return f" in {directories.pop()}" if len(directories) == 1 and all(directories) else ""


def _restart_command(own: list[api.Service]) -> str:
    """Leave out jobs and stopped programs, which load their code when they next start."""
    names = [
        name_of(item) for item in own if not (services.is_job(item) or stopping.is_off(item.spec))
    ]
    return f"`{daily_command(' '.join(['restart', *names]))}`" if names else ""
