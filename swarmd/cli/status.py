"""`swarmd status`: the state of this node and of the programs, with or without a manager."""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click

from swarmd import __version__
from swarmd.cli import node_state
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION, local_node, remote_hosts
from swarmd.cli.node_state import NodeState
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.daily.status import Answer, Screen, ask, needing_manager, status_options
from swarmd.ctl.json_client import Manager, connect, reporting_errors
from swarmd.ctl.settings import current_settings
from swarmd.errors import SwarmError, UnavailableError
from swarmd.state.state_dir import StateDir

_MANAGER_SECONDS: Final = 5.0
_DETAILS_SECONDS: Final = 15.0  # The manager also waits for the nodes of named programs.
_WARNING_FACTS: Final = (
    ("agent", "ports", "ports not open on this server: "),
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

    NAME is a stack, a service, a replica or `all`. With a name or --check, the exit status is 4 if
    a program has a problem or its state is unknown, and 3 if a named one is stopped.
    """
    if names and is_full:
        ctx.fail("--all applies to swarmd itself: omit it or the name.")
    screen, directory = Screen(**flags), StateDir(state_dir)
    with reporting_errors(), needing_manager(names):
        while names:
            screen.show(answer := _ask_about(ctx, names, directory))
            screen.finish(answer.exit_status(check=check))
        while True:
            state, answer = _show_all(ctx, screen, directory, is_full=is_full)
            programs_status = answer.exit_status(check=True) if check else 0
            screen.finish(node_state.exit_status(state) or programs_status)


def _ask_about(ctx: click.Context, names: Sequence[str], state_dir: StateDir) -> Answer:
    if (report := _own_report(ctx, state_dir)) is None:
        with connect(current_settings(ctx)) as manager:
            return ask(manager, names)
    node = node_state.check(report, state_dir, is_thorough=False)
    return _ask(report, state_dir, node, names)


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
        if not (screen.is_json or is_full):
            with (
                contextlib.suppress(SwarmError),
                contextlib.closing(Manager(local_node(ctx).socket)) as manager,
            ):
                screen.show(answer := ask(manager, ()))
                return "ready", answer
        raise
    node = node_state.check(report, state_dir)
    has_facts = screen.is_json or is_full
    answer = _ask(report, state_dir, node, has_facts=has_facts)
    # The node and the leader both report an error of the proxy, each with its own prefix.
    causes = {text.partition(": ")[2] for text in answer.warnings}
    answer.warnings = [text for text in answer.warnings if not _is_in(text, node.reason)]
    answer.warnings[:0] = (
        text
        for text in _warnings(ctx, report)
        if text not in node.reason and (text.partition(": ")[2] or text) not in causes
    )
    if not has_facts:
        screen.show(answer)
        return node.state, answer
    from swarmd.cli import status_facts, status_page  # noqa: PLC0415 - loads gRPC

    facts = status_facts.gather(report, state_dir, node, answer)
    screen.show(answer, facts)
    if not screen.is_json:
        status_page.show(facts)
    return node.state, answer


def _is_in(warning: str, verdict: str) -> bool:
    """Return whether the verdict already has the cause that follows a warning's prefix."""
    return (warning.partition(": ")[2] or warning) in verdict


def _ask(
    report: NodeReport,
    state_dir: StateDir,
    node: NodeState,
    names: Sequence[str] = (),
    *,
    has_facts: bool = False,
) -> Answer:
    """Return the answer of this node's manager, or else what the node itself can see."""
    answer, problem = None, ""
    if node.state != "ready":
        advice = node.reason or ("run `swarmd start`" if node.state == "stopped" else "")
        problem = ": ".join(filter(None, (f"swarmd is {node.state}", advice)))
    has_manager = report.alive and report.facts.get("role") == "manager"
    if has_manager and not (report.lacks_quorum or report.is_unsupervised):
        seconds = _DETAILS_SECONDS if names else _MANAGER_SECONDS
        node_id = report.facts.get("node_id", "") if has_facts else ""
        path = report.facts.get("control_api", "")
        try:
            with contextlib.closing(Manager(path, seconds)) as manager:
                answer = ask(manager, names, node_id)
                answer.is_outdated |= node.is_blind
        except SwarmError as error:
            if names and not isinstance(error, UnavailableError):
                raise
            problem = problem or f"swarmd has a problem: {error}"
    if answer is None:
        from swarmd.cli import local_view  # noqa: PLC0415 - not needed with a manager

        answer = local_view.read(report, state_dir, node, names)
    if names and node.state == "stopped":  # supervisord still knows which programs are running.
        answer.caveat = problem
    elif problem:
        answer.problems.insert(0, problem)
    answer.problems += _find_lost_drop_ins(state_dir, answer)
    return answer


def _find_lost_drop_ins(state_dir: StateDir, answer: Answer) -> list[str]:
    """Describe the units that no longer control their stacks. A record can outlast its stack."""
    names = {program.state.name for program in answer.programs}
    if not any(name.endswith("_endpoint") for name in names):
        return []
    from swarmd.state.stack_units import StackUnit  # noqa: PLC0415 - not needed by most nodes

    units = (unit for unit in StackUnit.read_all(state_dir) if f"{unit.stack}_endpoint" in names)
    return list(filter(None, map(StackUnit.describe_loss, units)))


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
