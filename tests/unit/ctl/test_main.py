"""What swarmctl says of itself, and how little it needs for that."""

import subprocess
import sys
from collections.abc import Callable

import click
import pytest
from click.testing import CliRunner

from swarmd import api
from swarmd.ctl.client.connection import describe_protobuf_error
from swarmd.ctl.main import main


def said(*words: str) -> str:
    result = CliRunner().invoke(main, words)
    assert 0 == result.exit_code, result.output
    return result.output


@pytest.mark.parametrize(
    "words", [["--version"], ["--help"], ["help", "service"], ["completion", "bash"]]
)
def test_what_asks_no_manager_imports_nothing_to_ask_one(words: list[str]):
    code = (
        "import sys; from swarmd.ctl.main import main\n"
        f"try: main({words})\n"
        "except SystemExit: pass\n"
        "heavy = ('grpc', 'google.protobuf', 'asyncio', 'cryptography', 'rich.console')\n"
        "print([name for name in heavy if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "[]" == done.stdout.splitlines()[-1]


def test_a_list_imports_no_more_than_it_shows():
    code = (
        "import sys; import swarmd.ctl.main, swarmd.ctl.commands.service.listing\n"
        "heavy = ('rich', 'yaml', 'cryptography', 'swarmd.api.protos.dispatcher_pb2')\n"
        "print([name for name in heavy if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "[]\n" == done.stdout


def test_every_command_in_the_help_is_there():
    context = click.Context(main)
    for name in main.list_commands(context):
        command = main.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            inner = click.Context(command, parent=context)
            assert all(command.get_command(inner, one) for one in command.list_commands(inner))


def test_help_of_a_command_is_asked_for_either_way():
    assert said("help", "service", "scale") == said("service", "scale", "--help")
    assert "Look after the cluster:" in said("help")


def test_options_are_shown_by_topic_under_one_name():
    shown = said("help", "service", "create")
    assert "Resources:" in shown
    assert "--reserve-memory" not in shown
    assert "--memory-reservation" in shown


def test_zsh_needs_no_set_up_before():
    first, second, *_ = said("completion", "zsh").splitlines()
    assert "#compdef swarmctl" == first
    assert "compinit" in second


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["ser"], "Did you mean 'service'?"),
        (["sevrice"], "Did you mean 'service'?"),
        (["service", "create", "--relpicas", "3"], "Did you mean '--replicas'?"),
        (["restart", "web"], "Here it is `swarmctl service restart`."),
        (["service", "stop", "web"], "Here it is `swarmctl service scale NAME=0`."),
        (["node", "stop", "vm"], "node --help` lists them."),
    ],
)
def test_a_wrong_word_is_answered_with_one_that_was_meant(words: list[str], hint: str):
    result = CliRunner().invoke(main, words)
    assert 2 == result.exit_code
    assert hint in result.output


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda spec: setattr(spec.replicated, "replicas", 10**30), f"{10**30} is no number"),
        (lambda spec: setattr(spec.task.container, "user", "\udce9"), "is not UTF-8 text"),
    ],
)
def test_what_no_service_can_hold_is_refused_in_a_sentence(
    change: Callable[[api.ServiceSpec], None], reason: str
):
    with pytest.raises(ValueError) as refused:  # noqa: PT011  which one is the question
        change(api.ServiceSpec())
    assert reason in describe_protobuf_error(refused.value)
