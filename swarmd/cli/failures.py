"""How the commands that make a state directory from a file or another swarm report a failure."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import click

from swarmd.errors import CannotBootError, CorruptStateError, ExitStatus, SwarmError


@contextlib.contextmanager
def report_failures(source: str | Path | None) -> Iterator[None]:
    """Print a failure as one sentence; exits with 78 where a second try cannot help.

    `source` names what is read, for errors that name no file themselves.
    """
    try:
        yield
    except OSError as error:
        raise click.ClickException(f"{error.filename or source}: {error.strerror}") from error
    except SwarmError as error:
        click.echo(f"Error: {error}", err=True)
        lasting = isinstance(error, CannotBootError | CorruptStateError)
        raise SystemExit(ExitStatus.CANNOT_BOOT if lasting else ExitStatus.FAILED) from error
