"""swarmctl accepts every documented Docker flag, including its short form."""

import re
import shlex
from pathlib import Path

import click
import pytest

from swarmd.cli.main import main as node_main
from swarmd.ctl.main import main

PROGRAMS = {"swarmctl": main, "swarmd": node_main}
FLAGS = {
    "service create": (
        "--cap-add, --cap-drop, --config, --constraint, --container-label, --credential-spec, -d "
        "--detach, --dns, --dns-option, --dns-search, --endpoint-mode, --entrypoint, -e --env, "
        "--env-file, --generic-resource, --group, --health-cmd, --health-interval, "
        "--health-retries, --health-start-interval, --health-start-period, --health-timeout, "
        "--host, --hostname, --init, --isolation, -l --label, --limit-cpu, --limit-memory, "
        "--limit-pids, --log-driver, --log-opt, --max-concurrent, --memory-swap, "
        "--memory-swappiness, --mode, --mount, --name, --network, --no-healthcheck, "
        "--no-resolve-image, --oom-score-adj, --placement-pref, -p --publish, -q --quiet, "
        "--read-only, --replicas, --replicas-max-per-node, --reserve-cpu, --reserve-memory, "
        "--restart-condition, --restart-delay, --restart-max-attempts, --restart-window, "
        "--rollback-delay, --rollback-failure-action, --rollback-max-failure-ratio, "
        "--rollback-monitor, --rollback-order, --rollback-parallelism, --secret, "
        "--stop-grace-period, --stop-signal, --sysctl, -t --tty, --ulimit, --update-delay, "
        "--update-failure-action, --update-max-failure-ratio, --update-monitor, --update-order, "
        "--update-parallelism, -u --user, --with-registry-auth, -w --workdir"
    ),
    "service update": (
        "--args, --cap-add, --cap-drop, --config-add, --config-rm, --constraint-add, "
        "--constraint-rm, --container-label-add, --container-label-rm, --credential-spec, -d "
        "--detach, --dns-add, --dns-option-add, --dns-option-rm, --dns-rm, --dns-search-add, "
        "--dns-search-rm, --endpoint-mode, --entrypoint, --env-add, --env-rm, --force, "
        "--generic-resource-add, --generic-resource-rm, --group-add, --group-rm, --health-cmd, "
        "--health-interval, --health-retries, --health-start-interval, --health-start-period, "
        "--health-timeout, --host-add, --host-rm, --hostname, --image, --init, --isolation, "
        "--label-add, --label-rm, --limit-cpu, --limit-memory, --limit-pids, --log-driver, "
        "--log-opt, --max-concurrent, --memory-swap, --memory-swappiness, --mount-add, "
        "--mount-rm, --network-add, --network-rm, --no-healthcheck, --no-resolve-image, "
        "--oom-score-adj, --placement-pref-add, --placement-pref-rm, --publish-add, --publish-rm, "
        "-q --quiet, --read-only, --replicas, --replicas-max-per-node, --reserve-cpu, "
        "--reserve-memory, --restart-condition, --restart-delay, --restart-max-attempts, "
        "--restart-window, --rollback, --rollback-delay, --rollback-failure-action, "
        "--rollback-max-failure-ratio, --rollback-monitor, --rollback-order, "
        "--rollback-parallelism, --secret-add, --secret-rm, --stop-grace-period, --stop-signal, "
        "--sysctl-add, --sysctl-rm, -t --tty, --ulimit-add, --ulimit-rm, --update-delay, "
        "--update-failure-action, --update-max-failure-ratio, --update-monitor, --update-order, "
        "--update-parallelism, -u --user, --with-registry-auth, -w --workdir"
    ),
    "service ls": "-f --filter, --format, -q --quiet",
    "service ps": "-f --filter, --format, --no-resolve, --no-trunc, -q --quiet",
    "service inspect": "-f --format, --pretty",
    "service scale": "-d --detach",
    "service rollback": "-d --detach, -q --quiet",
    "service logs": (
        "--details, -f --follow, --no-resolve, --no-task-ids, --no-trunc, --raw, --since, -n "
        "--tail, -t --timestamps"
    ),
    "service rm": "",
    "node ls": "-f --filter, --format, -q --quiet",
    "node ps": "-f --filter, --format, --no-resolve, --no-trunc, -q --quiet",
    "node inspect": "-f --format, --pretty",
    "node update": "--availability, --label-add, --label-rm, --role",
    "node rm": "-f --force",
    "node promote": "",
    "node demote": "",
    "secret create": "-d --driver, -l --label, --template-driver",
    "secret ls": "-f --filter, --format, -q --quiet",
    "secret inspect": "-f --format, --pretty",
    "secret rm": "",
    "config create": "-l --label, --template-driver",
    "config ls": "-f --filter, --format, -q --quiet",
    "config inspect": "-f --format, --pretty",
    "config rm": "",
}


@pytest.mark.parametrize("command", FLAGS)
def test_command_accepts_all_docker_flags(command: str) -> None:
    current: click.Command = main
    for name in command.split():
        assert isinstance(current, click.Group)
        subcommand = current.get_command(click.Context(current), name)
        assert subcommand is not None
        current = subcommand
    options = [{*param.opts, *param.secondary_opts} for param in current.params]
    for flag in filter(None, FLAGS[command].split(", ")):
        assert any(set(flag.split()) <= names for names in options), flag


def _command_paths(group: click.Command, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    if not isinstance(group, click.Group):
        return [path]
    subcommands = {
        name: _subcommand(group, name) for name in group.list_commands(click.Context(group))
    }
    return [
        leaf
        for name, command in subcommands.items()
        for leaf in _command_paths(command, (*path, name))
    ]


def _subcommand(group: click.Command, name: str) -> click.Command:
    """Return a subcommand, importing it if necessary."""
    assert isinstance(group, click.Group)
    subcommand = group.get_command(click.Context(group), name)
    assert subcommand is not None
    return subcommand


@pytest.mark.parametrize("path", _command_paths(main), ids=" ".join)
def test_help_examples_parse(path: tuple[str, ...], tmp_path: Path) -> None:
    placeholder = tmp_path / "file"  # replaces the files that examples refer to
    placeholder.touch()
    command: click.Command = main
    for name in path:
        command = _subcommand(command, name)
    for line in getattr(command, "examples", "").strip().splitlines():
        command_line = re.sub(r'^eval "\$\((.*?)\)".*| > [\w.-]+$', r"\1", line)
        pipeline = [shlex.split(part) for part in command_line.split(" | ")]
        invocations = [(PROGRAMS[first], rest) for first, *rest in pipeline if first in PROGRAMS]
        assert invocations, line
        for program, args in invocations:
            _parse(
                program, [str(placeholder) if arg.startswith(("./", "/")) else arg for arg in args]
            )


def _parse(command: click.Command, args: list[str]) -> None:
    """Parse a command line without running it. Raise UsageError for unknown flags or commands."""
    with command.make_context(command.name, args) as context:  # closes any opened files
        if not isinstance(command, click.Group):
            return
        name, subcommand, rest = command.resolve_command(
            context, context._protected_args + context.args
        )
        assert subcommand is not None, name
        _parse(subcommand, rest)
