"""The flags of the commands that follow a deployment."""

import functools
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

import click

from swarmd.ctl.command_line.ignored_flags import IndependentOption
from swarmd.ctl.command_line.timeouts import Timeout
from swarmd.ctl.output.render import echo_wrapped
from swarmd.ctl.output.table import printable

Command = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Options:
    """The flags that all deployments share."""

    detach: bool = False
    quiet: bool = False
    timeout_seconds: float | None = None
    lock_timeout: float | None = None
    is_json: bool = False
    is_daily: bool = False
    """Whether the command is a daily one, whose output need not match Docker's."""
    differences: dict[str, list[str]] = field(default_factory=dict)
    """The settings that a deployment changes, by service name."""

    def report(self, line: str) -> None:
        """Print a line that describes a change. JSON output keeps standard output to itself."""
        if not self.quiet:
            click.echo(printable(line), err=self.is_json)

    def remark(self, line: str, prefix: str = "") -> None:
        """Print a line for a person. The piped output of Docker's commands does not have it."""
        if not self.quiet and (self.is_daily or sys.stderr.isatty()):
            echo_wrapped(line, prefix, err=self.is_json or not self.is_daily)


class _LockTimeout(Timeout):
    def convert(self, value: Any, param: Any, ctx: Any) -> float:
        return 0.0 if value in ("0", "0s") else super().convert(value, param, ctx)


FORMAT_OPTION: Final = click.option(
    "--format",
    "output_format",
    type=click.Choice(("text", "json")),
    default="text",
    help="Print the result as text (the default) or as a JSON object",
)
QUIET_OPTION: Final = click.option(
    "-q", "--quiet", cls=IndependentOption, is_flag=True, help="Only print errors and warnings"
)
_OPTIONS: Final = (
    click.option("-d", "--detach/--no-detach", help="Do not wait for the services to converge"),
    QUIET_OPTION,
    click.option(
        "--timeout",
        "timeout_seconds",
        cls=IndependentOption,  # the leader applies it to a detached deployment too
        type=Timeout(),
        help="Fail after this time, such as 90 (seconds) or 5m (default: no limit)",
    ),
    click.option(
        "--lock-timeout",
        type=_LockTimeout(),
        help="Maximum time to wait for another deployment; 0 fails at once (default: --timeout)",
    ),
    FORMAT_OPTION,
)


def deployment_options(command: Command) -> Command:
    """Add the shared flags to a command, which receives them as `options`."""

    @functools.wraps(command)
    def collect(
        *arguments: Any,
        detach: bool,
        quiet: bool,
        timeout_seconds: float | None,
        lock_timeout: float | None,
        output_format: str,
        **flags: Any,
    ) -> Any:
        lock_timeout = timeout_seconds if lock_timeout is None else lock_timeout
        options = Options(detach, quiet, timeout_seconds, lock_timeout, output_format == "json")
        return command(*arguments, options=options, **flags)

    for option in reversed(_OPTIONS):
        option(collect)
    return collect
