"""The --timeout flags of swarmd and swarmctl."""

from typing import Any, Final

import click


class Timeout(click.ParamType[float]):
    """A positive number of seconds, or a duration such as 5m."""

    name = "duration"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        try:
            seconds = _parse_seconds(value)
        except ValueError as error:
            self.fail(f"{value!r} is {error}", param, ctx)
        if not seconds > 0:  # also rejects NaN
            self.fail(f"{value!r} must be greater than 0", param, ctx)
        return seconds


def _parse_seconds(value: str | float) -> float:
    try:
        return float(value)
    except ValueError:
        from swarmd.api import times  # noqa: PLC0415 - loads protobuf

        return times.seconds(times.read_duration(str(value)))


OPTIONAL_TIMEOUT: Final = click.option(
    "--timeout",
    "timeout_seconds",
    type=Timeout(),
    help="Maximum time to wait, such as 90 (seconds) or 5m (default: no limit)",
)
