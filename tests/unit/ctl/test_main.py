"""Tests for swarmctl's help, suggestions and lazy imports."""

import subprocess
import sys
from collections.abc import Callable

import click
import pytest
from click.testing import CliRunner

from swarmd import api
from swarmd.ctl.client.connection import describe_protobuf_error
from swarmd.ctl.main import main


def run_cli(*args: str) -> str:
    result = CliRunner().invoke(main, args)
    assert 0 == result.exit_code, result.output
    return result.output


@pytest.mark.parametrize(
    "args", [["--version"], ["--help"], ["help", "service"], ["completion", "bash"]]
)
def test_offline_commands_avoid_heavy_imports(args: list[str]):
    code = (
        "import sys; from swarmd.ctl.main import main\n"
        f"try: main({args})\n"
        "except SystemExit: pass\n"
        "heavy = ('grpc', 'google.protobuf', 'asyncio', 'cryptography', 'rich.console')\n"
        "print([name for name in heavy if name in sys.modules])"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    assert "[]" == result.stdout.splitlines()[-1]


@pytest.mark.parametrize("module", ["service.listing", "service.restart", "stack.commands"])
def test_daily_commands_avoid_heavy_imports(module: str):
    heavy = ["rich", "yaml", "cryptography", "swarmd.api.protos.dispatcher_pb2"]
    if module != "service.restart":
        heavy.append("swarmd.rules.settings.options")
    code = (
        f"import sys; import swarmd.ctl.main, swarmd.ctl.commands.{module}\n"
        f"heavy = {heavy}\n"
        "print([name for name in heavy if name in sys.modules])"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    assert "[]\n" == result.stdout


def test_every_listed_command_loads():
    context = click.Context(main)
    for name in main.list_commands(context):
        command = main.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            inner = click.Context(command, parent=context)
            assert all(
                command.get_command(inner, subcommand)
                for subcommand in command.list_commands(inner)
            )


def test_help_command_matches_help_flag():
    assert run_cli("help", "service", "scale") == run_cli("service", "scale", "--help")
    assert "Cluster administration:" in run_cli("help")


def test_help_groups_options_and_hides_aliases():
    output = run_cli("help", "service", "create")
    assert "Resources:" in output
    assert "--reserve-memory" not in output
    assert "--memory-reservation" in output


def test_zsh_completion_runs_compinit():
    first, second, *_ = run_cli("completion", "zsh").splitlines()
    assert "#compdef swarmctl" == first
    assert "compinit" in second


@pytest.mark.parametrize(
    ("args", "hint"),
    [
        (["ser"], "Did you mean 'service'?"),
        (["sevrice"], "Did you mean 'service'?"),
        (["service", "create", "--relpicas", "3"], "Did you mean '--replicas'?"),
        (["up"], "Use `swarmctl deploy` instead."),
        (["ls"], "Use `swarmctl status` instead."),
        (["node", "stop", "vm"], "See `swarmctl node --help`."),
    ],
)
def test_unknown_command_or_flag_gets_suggestion(args: list[str], hint: str):
    result = CliRunner().invoke(main, args)
    assert 2 == result.exit_code
    assert hint in result.output


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda spec: setattr(spec.replicated, "replicas", 10**30), f"{10**30} is too large"),
        (lambda spec: setattr(spec.task.container, "user", "\udce9"), "is not UTF-8 text"),
    ],
)
def test_protobuf_encoding_errors_are_described(
    change: Callable[[api.ServiceSpec], None], reason: str
):
    with pytest.raises(ValueError) as caught:  # noqa: PT011 - the message is checked below
        change(api.ServiceSpec())
    assert reason in describe_protobuf_error(caught.value)
