"""Error reporting for `swarmd restore` and `swarmd import`."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import click

from swarmd.common import masking
from swarmd.errors import CannotBootError, CorruptStateError, ExitStatus, SwarmError


@contextlib.contextmanager
def report_failures(source: str | Path | None) -> Iterator[None]:
    """Print errors without a traceback, and exit with status 78 if a retry cannot help.

    `source` names the input for errors that have no file name.
    """
    try:
        yield
    except OSError as error:
        raise click.ClickException(f"{error.filename or source}: {error.strerror}") from error
    except SwarmError as error:
        click.echo(f"Error: {masking.hide_credentials(str(error))}", err=True)
        permanent = isinstance(error, CannotBootError | CorruptStateError)
        raise SystemExit(ExitStatus.CANNOT_BOOT if permanent else ExitStatus.FAILED) from error
