"""Warnings about flags that have no effect in combination with another flag."""

from typing import Final

import click
from click.core import ParameterSource

from swarmd.ctl.command_line.warning import warn

_OVERRIDES: Final = (
    # (command, or None for all commands; flag; the flags that it makes ineffective)
    (None, "--detach", ("--timeout",)),
    (None, "--format", ("--quiet",)),
    ("inspect", "--pretty", ("--format",)),
    ("inspect", "--format", ("--all",)),
    ("logs", "--format", ("--raw", "--no-task-ids")),
    ("logs", "--raw", ("--no-trunc",)),
    ("logs", "--no-resolve", ("--no-task-ids",)),
    ("logs", "--no-task-ids", ("--no-trunc",)),
    ("ui", "--end", ("--read-only", "--print")),
)


class IndependentOption(click.Option):
    """An option that has an effect whichever other flags are passed."""


def warn_and_reset(ctx: click.Context) -> None:
    """Warn about each overridden flag, and restore its default so that it has no partial effect."""
    passed = {
        flag: param
        for param in ctx.command.params
        if ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE
        and not isinstance(param, IndependentOption)
        and ctx.params.get(param.name)
        and (ctx.params[param.name] is True or ctx.params[param.name] != param.default)
        for flag in param.opts
    }
    for command, overriding, overridden in _OVERRIDES:
        if overriding not in passed or command not in (None, ctx.command.name):
            continue
        for flag in overridden:
            if param := passed.pop(flag, None):
                warn(f"{flag} has no effect with {overriding}")
                ctx.params[param.name] = param.to_info_dict()["default"]
