"""`swarmd chaos`: run the simulation as a subprocess, because swarmd must not import `workers`."""

import subprocess
import sys

import click

from swarmd.launcher import python_command


@click.command(
    context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    add_help_option=False,
    short_help="Simulate a cluster under faults.",
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def chaos(arguments: tuple[str, ...]) -> None:
    """Simulate a cluster under faults and check its invariants."""
    command = python_command("workers.simulation", *arguments)
    try:
        sys.exit(subprocess.run(command, check=False).returncode)  # noqa: S603 - a fixed program
    except KeyboardInterrupt:
        sys.exit(130)
