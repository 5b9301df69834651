"""Habits from PM2 and systemctl get their equivalent, and no guess destroys anything."""

import re

import pytest
from click.testing import CliRunner

from swarmd.cli.main import main as swarmd
from swarmd.ctl.command_line import hints
from swarmd.ctl.main import main as swarmctl


def error(program, line):
    result = CliRunner().invoke(program, line.split())
    assert result.exit_code == 2, result.output
    return result.output.splitlines()[-1]


@pytest.mark.parametrize("program", [swarmd, swarmctl])
@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("save", "It is not needed"),
        ("describe web", "Use `{} status NAME`"),
        ("enable --now web", "Use `{} start NAME`"),
        ("reload web", "Use `{} restart NAME`"),
        ("start web --max-memory-restart 1G -- true", "Use --restart-memory"),
        ("start web -i 4 -- true", "Use --replicas"),
        ("restart web --update-env", "--env-file"),
        ("logs --err web", "--stream stderr"),
    ],
)
def test_equivalent(program, line, hint):
    assert hint.format(program.name) in error(program, line)


@pytest.mark.parametrize(
    ("program", "line"),
    [
        (swarmd, "leaf"),
        (swarmd, "resto"),
        (swarmd, "chaso"),
        (swarmd, "deploy --prume"),
        (swarmd, "start --force-new"),
        (swarmctl, "node retir"),
        (swarmctl, "service move"),
        (swarmctl, "node remote"),
    ],
)
def test_guess_is_not_destructive(program, line):
    assert "Did you mean" not in error(program, line)


def test_each_hint_is_for_an_unknown_name_and_names_only_real_flags():
    for names, hint in hints._EQUIVALENTS.items():
        for name in names.split():
            assert hint.format(program="swarmd") in error(swarmd, name.replace(":", " ") + " x")
        for flag in re.findall(r"--[a-z-]+", hint):
            lines = (f"{verb} {flag} 1 --help" for verb in ("start", "status", "logs", "deploy"))
            outputs = (CliRunner().invoke(swarmd, line.split()).output for line in lines)
            assert not all("No such option" in output for output in outputs), flag


def test_start_lists_the_flag_for_a_memory_threshold():
    assert "--restart-memory" in CliRunner().invoke(swarmd, ["start", "--help"]).output
