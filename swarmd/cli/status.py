"""`swarmd status`: the state of this node and of the programs, with or without a manager."""

import contextlib
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click

from swarmd import __version__
from swarmd.cli import node_state
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION, local_socket_of, remote_hosts
from swarmd.command_line.click_extensions import SwarmCommand
from swarmd.ctl.daily.status import Answer, Screen, ask, status_options
from swarmd.ctl.json_client import Manager, connect, reporting_errors
from swarmd.ctl.settings import current_settings
from swarmd.errors import SwarmError, UnavailableError, UnimplementedError
from swarmd.state.state_dir import StateDir

_MANAGER_SECONDS: Final = 5.0
_WARNING_FACTS: Final = (
    ("agent", "ports", "ports not open on this node: "),
    ("agent", "exposed", ""),
    ("etcd", "away", "unreachable managers: "),
    ("etcd", "etcd alarms", "etcd alarms: "),
)


@click.command(cls=SwarmCommand, examples="swarmd status\nswarmd status web")
@status_options
@click.option("--all", "is_full", is_flag=True, help="Also show the node, its processes and tasks")
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.pass_context
def status(
    ctx: click.Context,
    /,
    names: tuple[str, ...],
    *,
    config: Path | None,  # noqa: ARG001
    state_dir: Path,
    check: bool,
    is_full: bool,
    **flags: Any,
) -> None:
    """Show whether the programs are all right

    The exit status is 0 if swarmd is ready, 3 if it is stopped and 4 otherwise.

    NAME is a stack, a service or a replica. With a name or --check, the exit status is 4 if a
    program has a problem, and 3 if a named one is stopped.
    """
    if names and is_full:
        ctx.fail("--all applies to the node: omit it or the name.")
    screen, directory = Screen(**flags), StateDir(state_dir)
    with reporting_errors():
        while names:
            screen.show(answer := _ask_about(ctx, names, directory))
            screen.finish(answer.exit_status)
        while True:
            state, answer = _show_all(ctx, screen, directory, is_full=is_full)
            screen.finish(node_state.exit_status(state) or (answer.exit_status if check else 0))


def _ask_about(ctx: click.Context, names: Sequence[str], state_dir: StateDir) -> Answer:
    try:
        with connect(current_settings(ctx)) as manager:
            answer = ask(manager, names)
    except (UnavailableError, UnimplementedError) as error:
        if report := _own_report(ctx, state_dir):
            from swarmd.cli.program_states import select  # noqa: PLC0415 - loads protobuf

            local = _local_answer(report, state_dir)
            if response := select(local.programs, names):
                answer = Answer(response)
                answer.warnings.append(f"this is only what this server knows: {error}")
                return answer
        raise
    if (report := _own_report(ctx, state_dir)) and report.is_unsupervised:
        answer.problems.insert(0, f"swarmd is {report.summary}")
    return answer


def _own_report(ctx: click.Context, state_dir: StateDir) -> NodeReport | None:
    """Return the report of the node to which commands with a name go, if it is this one."""
    settings = current_settings(ctx)
    with contextlib.suppress(PermissionError):
        report = NodeReport.read(state_dir)
        if not settings.hosts and settings.socket == report.facts.get("control_api"):
            return report
    return None


def _show_all(
    ctx: click.Context, screen: Screen, state_dir: StateDir, *, is_full: bool
) -> tuple[str, Answer]:
    """Print the status of the node and of all programs, and return both."""
    try:
        report = NodeReport.read(state_dir)
    except PermissionError:  # a member of the control group, or a user with a role
        if not (screen.is_json or is_full) and (path := local_socket_of(ctx)):
            with contextlib.suppress(SwarmError), contextlib.closing(Manager(path)) as manager:
                screen.show(answer := ask(manager, ()))
                return "ready", answer
        raise
    state, reason = node_state.check(report, state_dir)
    answer = _ask_all(report, state_dir, is_ready=state == "ready")
    if state != "ready":
        advice = reason or "run `swarmd start`" * (state == "stopped")
        answer.problems.insert(0, ": ".join(filter(None, (f"swarmd is {state}", advice))))
    # The node and the leader both report an error of the proxy, each with its own prefix.
    causes = {text.partition(": ")[2] for text in answer.warnings}
    answer.warnings[:0] = (
        text
        for text in _warnings(ctx, report)
        if text not in reason and (text.partition(": ")[2] or text) not in causes
    )
    if not (screen.is_json or is_full):
        screen.show(answer)
        return state, answer
    from swarmd.cli import status_facts, status_page  # noqa: PLC0415 - loads gRPC

    facts = status_facts.gather(report, state_dir, state, reason)
    screen.show(answer, facts)
    if not screen.is_json:
        status_page.show(facts)
    return state, answer


def _ask_all(report: NodeReport, state_dir: StateDir, *, is_ready: bool) -> Answer:
    problems = []
    has_manager = report.alive and report.facts.get("role") == "manager"
    if has_manager and not (report.lacks_quorum or report.is_unsupervised):
        path = report.facts.get("control_api", "")
        try:
            with contextlib.closing(Manager(path, _MANAGER_SECONDS)) as manager:
                return ask(manager, ())
        except SwarmError as error:
            if is_ready and not isinstance(error, UnimplementedError):
                problems.append(f"swarmd has a problem: {error}")
    answer = _local_answer(report, state_dir)
    answer.problems += problems
    answer.is_local = True
    return answer


def _local_answer(report: NodeReport, state_dir: StateDir) -> Answer:
    """Return the agent's view, or supervisord's if the agent is stopped or older than 0.6.0."""
    if not (report.alive and (text := report.fact("agent", "programs"))):
        if not node_state.has_supervisord(state_dir):
            return Answer({})
        from swarmd.cli import status_facts  # noqa: PLC0415 - loads gRPC

        return Answer({"programs": status_facts.read_programs(report, state_dir)})
    answer = Answer({"programs": json.loads(text)})
    for program in (item for item in answer.programs if item.get("has_crashed")):
        task_id = program["state"]["last_failure"]["task_id"]
        program["said"] = node_state.last_line(state_dir.tasks / task_id)
    if count := report.fact("agent", "omitted_programs"):
        answer.warnings.append(f"{count} more programs are not listed")
    return answer


def _warnings(ctx: click.Context, report: NodeReport) -> list[str]:
    warnings = [*report.errors, *report.warnings]
    if report.alive:
        warnings += (title + text for *key, title in _WARNING_FACTS if (text := report.fact(*key)))
        if (version := report.facts.get("version", __version__)) != __version__:
            warnings.append(f"swarmd {version} is running: `swarmd restart` starts {__version__}")
    with contextlib.suppress(click.ClickException):
        if hosts := remote_hosts(ctx):
            warnings.append(f"commands with a name go to {hosts[0]}: see `swarmctl status`")
    return list(filter(None, warnings))
