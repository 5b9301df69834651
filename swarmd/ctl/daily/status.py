"""The `status` command."""

import contextlib
import json
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import click

from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.daily import screens
from swarmd.ctl.json_base import Fields
from swarmd.ctl.json_client import Manager, connect, names_argument, reporting_errors
from swarmd.ctl.json_messages import (
    GetConditionResponse,
    ListDomainsResponse,
    ListProgramsResponse,
    Target,
)
from swarmd.ctl.output.render import daily_command, echo_wrapped, warn_wrapped
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.settings import current_settings
from swarmd.errors import ExitStatus, UnavailableError
from swarmd.rules.display import commits, words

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


def _describe_hosts(response: ListProgramsResponse) -> list[str]:
    """Return sentences such as "node2 is down"."""
    hosts_by_state = {
        "down": response.down_hosts,
        "degraded": response.degraded_hosts,
        "not reporting": set(response.silent_hosts) - set(response.degraded_hosts),
    }
    sentences = []
    for state, hosts in hosts_by_state.items():
        if hosts:
            verb = "is" if len(hosts) == 1 else "are"
            sentences.append(f"{words.listed(sorted(hosts))} {verb} {state}")
    return sentences


class Answer:
    """The programs, what else is wrong, and how much of that is known."""

    def __init__(self, response: ListProgramsResponse, *, is_partial: bool = False) -> None:
        self.programs = response.programs
        for program in self.programs:
            # A job that checks the status could never recover if it saw its own earlier failure.
            if os.environ.get("SWARMD_TASK_ID") in program.recovering_task_ids:
                program.state.state, program.state.reason = "running", ""
                program.state.has_problem = False
        self.targets = response.targets
        self.local_states = response.local_states
        self.is_partial = is_partial
        """Whether the programs are only those of one node."""
        self.is_outdated = bool(response.silent_hosts)
        """Whether a program may have ended unnoticed."""
        self.problems = _describe_hosts(response)
        """What is wrong apart from the programs."""
        self.caveat = ""
        """Why the view is partial, if that alone does not affect the exit status."""
        self.warnings = list(response.host_problems)
        """What does not affect the verdict."""

    def add_domains(self, response: ListDomainsResponse) -> None:
        """Add the errors of the programs' domains, and those of the proxy if there is a domain."""
        services = {program.state.service_id for program in self.programs}
        domains = [item for item in response.domains if item.service_id in services]
        if domains and response.problems:
            self.problems.append("The HTTPS proxy has a problem")
            self.warnings += response.problems
        errors = [f"domain {item.name}: {error}" for item in domains for error in item.errors]
        if len(errors) > _MAX_DOMAIN_ERRORS:
            errors[_MAX_DOMAIN_ERRORS:] = ["`swarmctl domain ls` shows more errors of domains"]
        self.warnings += errors

    def exit_status(self, *, check: bool) -> ExitStatus:
        """Return the exit status that follows the programs."""
        has_problem = any(program.state.has_problem for program in self.programs)
        if has_problem or self.problems or self.is_outdated:
            return ExitStatus.DEGRADED
        is_stopped = any(map(self._is_stopped, self.targets))
        if self.is_partial and self.targets and (check or is_stopped):
            # The replicas on other nodes may be in another state.
            return ExitStatus.DEGRADED
        return ExitStatus.STOPPED if is_stopped else ExitStatus.CLEAN

    def _is_stopped(self, target: Target) -> bool:
        """Return whether a program is stopped, or in a stack all those that have not finished."""
        named = [item for item in self.programs if item.state.service_id in target.service_ids]
        # The Supervisor endpoint counts only if it is all that the name matches.
        counted = [item for item in named if not item.is_endpoint] or named
        states = {item.state.state for item in counted}
        if target.is_stack or target.is_all:
            unfinished = states - {"complete", "exited"}
            return unfinished == {"stopped"}
        return "stopped" in states or "exited" in states

    @property
    def verdict(self) -> str:
        """The answer to "is everything all right?"."""
        return ". ".join(self._describe_findings()) or self._summarize()

    def _describe_findings(self) -> list[str]:
        """Return a sentence for each problem, and for each limit of this answer."""
        findings = (self.caveat, *self.problems, screens.describe_problems(self.programs))
        sentences = list(filter(None, findings))
        if self.is_partial and self.programs and (sentences or self.targets):
            sentences.append("This is a partial view: only this server's programs are known")
        if self.is_outdated and self.programs:
            sentences.append("The states may be outdated")
        return sentences

    def _summarize(self) -> str:
        """Return the verdict if there are no findings."""
        if not (counts := screens.count_states(self.programs)):
            if self.is_partial:
                return "swarmd is ready, and runs no programs on this server"
            return f"No programs yet. Start one with `{daily_command('start NAME -- COMMAND')}`"
        if self.is_partial:
            return f"No problems on this server: {counts}"
        if screens.are_stopped(self.programs):
            return f"Nothing is running: {counts}"
        return f"No problems: {counts}"

    def to_json(self) -> Fields:
        """Return the documented fields."""
        programs = [
            {
                "name": program.state.name,
                "state": program.state.state,
                "reason": program.state.reason,
                "running": program.state.running,
                "desired": program.state.desired,
                "restarts": program.state.restarts,
                "stack": program.stack,
                "has_problem": program.state.has_problem,
                "commit": commits.to_json(program.state.commit),
                "other_releases": dict(program.state.other_releases),
            }
            for program in sorted(self.programs, key=lambda program: program.state.name)
        ]
        return {
            "verdict": self.verdict,
            "is_partial": self.is_partial,
            "is_outdated": self.is_outdated,
            "programs": programs,
        }

    def show(self) -> None:
        """Print the details of one named program, or else the verdict and a table."""
        needs_verdict = self.problems or self.is_partial or self.is_outdated
        is_named = self.targets and not any(target.is_all for target in self.targets)
        if is_named and len(self.programs) == 1 and not needs_verdict:
            screens.show_program(self.programs[0])
        else:
            echo_wrapped(self.verdict)
            screens.show_table(self.programs)
            if is_named:
                screens.show_commits(self.programs)
        if self.warnings:
            click.echo()
        for warning in dict.fromkeys(self.warnings):
            warn_wrapped(warning, err=False)


def ask(manager: Manager, names: Sequence[str], node_id: str = "") -> Answer:
    """Return the manager's answer. It has `local_states` if a node is named."""
    response = manager.call("Programs/ListPrograms", names=names, node_id=node_id)
    answer = Answer(ListProgramsResponse(response))
    answer.add_domains(ListDomainsResponse(manager.call("Proxy/ListDomains")))
    if not names:
        # No node has this ID, so the response has only the cluster's warnings.
        condition = GetConditionResponse(manager.call("Condition/GetCondition", node_ids=["none"]))
        for warning in condition.warnings:
            text = f"{warning.sentence}: `{warning.command}`"
            if warning.is_problem:
                answer.problems.append(text)
            else:
                answer.warnings.append(text)
    return answer


@contextlib.contextmanager
def needing_manager(names: Sequence[str]) -> Iterator[None]:
    """Exit with status 4 if the state of named programs is unknown for lack of a manager."""
    try:
        yield
    except UnavailableError as error:
        if not names:
            raise
        click.echo(f"Error: {printable_text(str(error))}", err=True)
        raise SystemExit(ExitStatus.DEGRADED) from error


class Screen:
    """The flags of `status_options` that say how to print."""

    def __init__(self, *, watch: bool, as_json: bool, output_format: str | None) -> None:
        self._watch = watch
        self.is_json = as_json or output_format == "json"

    def show(self, answer: Answer, facts: Fields | None = None) -> None:
        """Print the answer, and as JSON also the other facts."""
        if self.is_json:
            fields = {**(facts or {}), **answer.to_json()}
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

    NAME is a stack, a service, a replica or `all`. With a name or --check, the exit status is 4 if
    a program has a problem or its state is unknown, and 3 if a named one is stopped.
    """
    screen = Screen(**flags)
    with reporting_errors(), needing_manager(names), connect(current_settings(ctx)) as manager:
        while True:
            answer = ask(manager, names)
            screen.show(answer)
            screen.finish(answer.exit_status(check=check) if names or check else 0)
