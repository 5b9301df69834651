"""All commands, flags and aliases of SwarmKit's swarmd and swarmctl are supported."""

import json
from collections.abc import Iterator
from typing import Any

import click
import pytest

from swarmd.cli.main import main as swarmd
from swarmd.cli.run import run as swarmd_run
from swarmd.ctl.main import main as swarmctl
from tests.support.paths import ROOT


@pytest.fixture(scope="module")
def reference() -> dict[str, Any]:
    return json.loads((ROOT / "tests/interop/swarmkit/cli.json").read_text())


def _commands(node: dict[str, Any], path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    yield path
    for name, child in node.get("commands", {}).items():
        yield from _commands(child, (*path, name))


def _find_command(group: click.Command, path: tuple[str, ...]) -> click.Command:
    for name in path:
        assert isinstance(group, click.Group)
        command = group.get_command(click.Context(group), name)
        assert command is not None, f"no command {' '.join(path)}"
        group = command
    return group


def _check_flags(command: click.Command, expected: dict[str, Any]) -> None:
    flags = {opt: p for p in command.params for opt in (*p.opts, *p.secondary_opts)}
    for flag in expected["flags"]:
        assert f"--{flag['name']}" in flags
        if "short" in flag:
            assert f"-{flag['short']}" in flags[f"--{flag['name']}"].opts


def test_swarmd_has_every_flag(reference: dict[str, Any]):
    root = swarmd.make_context("swarmd", [])
    _check_flags(click.Command("swarmd", params=swarmd.get_params(root)), reference["swarmd"])
    _check_flags(
        swarmd_run,
        {"flags": [f for f in reference["swarmd"]["flags"] if f["name"] != "version"]},
    )


def test_swarmctl_has_every_command_and_flag(reference: dict[str, Any]):
    tree = reference["swarmctl"]
    for path in _commands(tree):
        expected = tree
        for name in path:
            expected = expected["commands"][name]
        _check_flags(_find_command(swarmctl, path), expected)


def test_swarmctl_has_every_alias(reference: dict[str, Any]):
    for noun, node in reference["swarmctl"]["commands"].items():
        for alias in node.get("aliases", ()):
            assert _find_command(swarmctl, (alias,)) is _find_command(swarmctl, (noun,))
        for verb, child in node.get("commands", {}).items():
            for alias in child.get("aliases", ()):
                assert _find_command(swarmctl, (noun, alias)) is _find_command(
                    swarmctl, (noun, verb)
                )
