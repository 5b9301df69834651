"""Print the warnings of swarmd and swarmctl. The caller escapes untrusted text."""

from typing import Final

import click

WARNING_PREFIX: Final = "Warning: "


def format_warning(text: str) -> str:
    """Return a warning that is part of other output."""
    return WARNING_PREFIX + text


def warn(text: str) -> None:
    """Print a warning on standard error."""
    click.echo(format_warning(text), err=True)
