"""Refuse a live upgrade from a version that is too old. With pip or pipx, no installer does."""

import contextlib

import click

from swarmd import __version__
from swarmd.cli.node_report import NodeReport
from swarmd.errors import ExitStatus, UnavailableError
from swarmd.state.state_dir import StateDir
from swarmd.system import versions


class _RefusedError(click.ClickException):
    exit_code = ExitStatus.CANNOT_BOOT


def check_node(state_dir: StateDir) -> None:
    """Refuse to take over from an outdated node while it or its programs are running."""
    try:
        report = NodeReport.read(state_dir)
    except OSError:  # The node reports an unusable directory, or runs without its disk.
        return
    version = report.facts.get("version", "")
    if not versions.is_older(version, versions.OLDEST_LIVE):
        return
    from swarmd.cli import lifecycle  # noqa: PLC0415 - loads supervisor

    with lifecycle.report_errors():
        is_live = report.alive or lifecycle.count_tasks(state_dir)
    if is_live:
        raise _RefusedError(
            f"swarmd {version} or its programs are running, and a live upgrade to {__version__}"
            f" needs {versions.OLDEST_LIVE} or later: run `swarmd stop --tasks`, which stops all"
            f" programs, and start swarmd again, or upgrade to {versions.OLDEST_LIVE} first"
        )


def check_plugins(state_dir: StateDir) -> None:
    """Refuse to start a node that could not supervise its programs."""
    from swarmd.cli import supervisord as sv  # noqa: PLC0415 - loads supervisor

    for supervisord in sv.supervisords(state_dir):
        with contextlib.suppress(UnavailableError):
            if problem := versions.plugin_problem(supervisord.plugin_version()):
                raise _RefusedError(problem)
