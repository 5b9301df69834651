"""The `status` command."""

import json
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import click

from swarmd.command_line.click_extensions import SwarmCommand
from swarmd.ctl.daily import screens
from swarmd.ctl.json_client import Fields, Manager, connect, names_argument, reporting_errors
from swarmd.ctl.output import words
from swarmd.ctl.output.render import echo_wrapped
from swarmd.ctl.settings import current_settings
from swarmd.errors import ExitStatus

_WATCH_SECONDS: Final = 1.0
_MAX_DOMAIN_ERRORS: Final = 3
_OPTIONS: Final = (
    names_argument(),
    click.option("--check", is_flag=True, help="Exit with status 4 if a program has a problem"),
    click.option("--watch", is_flag=True, help="Refresh every second until interrupted"),
    click.option("--json", "as_json", is_flag=True, help="Print the status as JSON"),
    click.option("--format", "output_format", type=click.Choice(("table", "json")), hidden=True),
)


def status_options(command: Callable[..., Any]) -> Callable[..., Any]:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


class Answer:
    """The programs, and what else is wrong. `warnings` do not affect the verdict."""

    def __init__(self, response: Fields) -> None:
        self.programs: list[Fields] = response.get("programs", [])
        self.targets: list[Fields] = response.get("targets", [])
        self.problems = [
            f"{words.listed(sorted(hosts))} {'are' if hosts[1:] else 'is'} {state}"
            for state in ("down", "degraded")
            if (hosts := response.get(f"{state}_hosts"))
        ]
        self.warnings: list[str] = []
        self.is_local = False
        """Whether the programs are only those of one node."""

    def add_domains(self, response: Fields) -> None:
        """Add the errors of the programs' domains, and those of the proxy if there is a domain."""
        services = {program["state"]["service_id"] for program in self.programs}
        domains = [item for item in response.get("domains", ()) if item["service_id"] in services]
        if domains and (problems := response.get("problems")):
            self.problems.append("The HTTPS proxy has a problem")
            self.warnings += problems
        errors = [
            f"domain {item['name']}: {error}"
            for item in domains
            for error in item.get("errors", ())
        ]
        if len(errors) > _MAX_DOMAIN_ERRORS:
            errors[_MAX_DOMAIN_ERRORS:] = ["`swarmctl domain ls` shows more errors of domains"]
        self.warnings += errors

    @property
    def exit_status(self) -> ExitStatus:
        """The exit status that follows the programs."""
        if self.problems or any(program.get("is_down") for program in self.programs):
            return ExitStatus.DEGRADED
        return ExitStatus.STOPPED if any(map(self._is_stopped, self.targets)) else ExitStatus.CLEAN

    def _is_stopped(self, target: Fields) -> bool:
        ids = target["service_ids"]
        named = [item for item in self.programs if item["state"]["service_id"] in ids]
        counted = [item for item in named if not item.get("is_endpoint")] or named
        own = {item["state"]["state"] for item in counted}
        if not target.get("is_stack"):
            return not own.isdisjoint(("stopped", "exited"))
        return own - {"complete", "exited"} == {"stopped"}

    def to_json(self) -> list[Fields]:
        """Return the documented form of the programs."""
        defaults = {
            "name": "",
            "state": "",
            "reason": "",
            "running": 0,
            "desired": 0,
            "restarts": 0,
        }
        return [
            {key: program["state"].get(key, value) for key, value in defaults.items()}
            | {"stack": program.get("stack", ""), "has_problem": program.get("is_down", False)}
            for program in sorted(self.programs, key=lambda program: program["state"]["name"])
        ]

    def show(self) -> None:
        if self.targets and len(self.programs) == 1 and not self.problems:
            screens.show_program(self.programs[0])
        else:
            echo_wrapped(screens.verdict(self.programs, self.problems, is_local=self.is_local))
            screens.show_table(self.programs)
        if self.warnings:
            click.echo()
        for warning in dict.fromkeys(self.warnings):
            echo_wrapped(warning, "Warning: ")


def ask(manager: Manager, names: Sequence[str]) -> Answer:
    answer = Answer(manager.call("Programs/ListPrograms", names=names))
    answer.add_domains(manager.call("Proxy/ListDomains"))
    if not names:
        condition = manager.call("Condition/GetCondition", node_ids=["none"])
        for warning in condition.get("warnings", ()):
            answer.warnings.append(f"{warning['sentence']}: `{warning.get('command')}`")
    return answer


class Screen:
    """The flags of `status_options` that say how to print."""

    def __init__(self, *, watch: bool, as_json: bool, output_format: str | None) -> None:
        self._watch = watch
        self.is_json = as_json or output_format == "json"

    def show(self, answer: Answer, facts: Fields | None = None) -> None:
        """Print the answer, and as JSON also the other facts."""
        if self.is_json:
            fields = {**(facts or {}), "programs": answer.to_json()}
            click.echo(json.dumps(fields, indent=None if self._watch else 2))
            return
        if self._watch:
            click.clear()
        answer.show()

    def finish(self, exit_status: int) -> None:
        """Exit, or with --watch return when the next screen is due."""
        if not self._watch:
            sys.exit(exit_status)
        time.sleep(_WATCH_SECONDS)


@click.command(cls=SwarmCommand, examples="swarmctl status\nswarmctl status web")
@status_options
@click.pass_context
def status(ctx: click.Context, /, names: tuple[str, ...], *, check: bool, **flags: Any) -> None:
    """Show whether the programs are all right

    NAME is a stack, a service or a replica. With a name or --check, the exit status is 4 if a
    program has a problem, and 3 if a named one is stopped.
    """
    screen = Screen(**flags)
    with reporting_errors(), connect(current_settings(ctx)) as manager:
        while True:
            screen.show(answer := ask(manager, names))
            screen.finish(answer.exit_status if names or check else 0)
