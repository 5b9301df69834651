"""Every --timeout flag accepts seconds and durations."""

import click
import pytest

from swarmd.cli.main import main as swarmd
from swarmd.ctl.command_line.timeouts import Timeout
from swarmd.ctl.main import main as swarmctl


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("40", 40), ("0.5", 0.5), ("inf", float("inf")), ("40s", 40), ("1h30m", 5400), ("5ms", 0.005)],
)
def test_valid_timeout(text, seconds):
    assert seconds == Timeout().convert(text, None, None)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        *((text, "must be greater than 0") for text in ("0", "0s", "-1", "-5m", "nan")),
        *((text, "is not a duration such as") for text in ("", "soon", "5 m", "1d")),
    ],
)
def test_invalid_timeout(text, message):
    with pytest.raises(click.BadParameter, match=f"'{text}' {message}"):
        Timeout().convert(text, None, None)


def timeout_types(command):
    yield from (type(param.type) for param in command.params if "--timeout" in param.opts)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from timeout_types(command.get_command(context, name))


@pytest.mark.parametrize("program", [swarmd, swarmctl])
def test_all_commands_use_the_same_type(program):
    assert {Timeout} == set(timeout_types(program))
