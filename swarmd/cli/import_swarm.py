"""`swarmd import`: take over a SwarmKit or Docker Swarm cluster."""

import asyncio
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from random import SystemRandom
from typing import Final

import click

from swarmd import api
from swarmd.api.protos.import_plan_pb2 import ImportPlan, ImportPlanRequest
from swarmd.api.task_labels import TaskLabel
from swarmd.cli.failures import report_failures
from swarmd.cli.migration import docker_volumes, placement
from swarmd.cli.migration.adaptation import adapt
from swarmd.cli.migration.live_manager import read_live_manager
from swarmd.cli.migration.new_state import create_state_dir, require_empty
from swarmd.cli.migration.source_cluster import SourceCluster
from swarmd.cli.migration.stopped_manager import read_stopped_manager
from swarmd.cli.node_selection import CONFIG_OPTION, Directory
from swarmd.cli.options import Checked
from swarmd.cli.unlock import prompt_for_key
from swarmd.config import DEFAULT_STATE_DIR
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.launcher import python_command
from swarmd.security import unlock_key
from swarmd.state.state_dir import StateDir
from swarmd.store.tables import KINDS
from swarmd.supervision.exits import last_error

_NOT_COUNTED: Final = frozenset({"clusters"})  # there is always exactly one


@click.command("import", short_help="Import a SwarmKit or Docker Swarm cluster.")
@CONFIG_OPTION
@click.option(
    "--state-dir",
    "-d",
    "source",
    type=Directory(),
    help="State directory of a stopped manager. Docker uses /var/lib/docker/swarm.",
)
@click.option(
    "--from-socket",
    type=Checked("path", like="listen_control_api"),
    help="Control socket of a running manager.",
)
@click.option(
    "--secrets",
    type=click.Path(file_okay=False, exists=True, path_type=Path),
    help="With --from-socket, a directory with one file per secret, named after the secret.",
)
@click.option(
    "--into",
    "state_dir",
    type=Directory(),
    envvar="SWARMD_STATE_DIR",
    default=DEFAULT_STATE_DIR,
    show_default=True,
    help="Destination state directory. It must be empty.",
)
@click.option(
    "--dry-run", is_flag=True, help="Only show the result. The manager may still be running."
)
@click.option(
    "--yes", "-y", is_flag=True, help="Import even if a service would lack a node or its data."
)
def import_swarm(
    *,
    config: Path | None,  # noqa: ARG001
    source: Path | None,
    from_socket: Path | None,
    secrets: Path | None,
    state_dir: Path,
    dry_run: bool,
    yes: bool,
) -> None:
    """Import a SwarmKit or Docker Swarm cluster, with this host as its only manager.

    With --state-dir, everything is imported from a stopped manager. Workers keep their certificates
    and reconnect if this host has a manager address that they know. If the manager is locked, the
    unlock key is read from a prompt or from standard input.

    With --from-socket, the state is read from a running manager, which does not reveal its secrets
    or its CA key. This creates a new cluster that every node must join.

    The source is never modified. The command lists where each service will run, and anything that
    cannot be imported. If a service would have no node, it asks for confirmation.
    """
    if (source is None) == (from_socket is None):
        raise click.UsageError("specify either --state-dir or --from-socket.")
    if secrets is not None and from_socket is None:
        raise click.UsageError("--secrets requires --from-socket: a state directory includes them.")
    into = StateDir(state_dir)
    with report_failures(source):
        if not dry_run:
            require_empty(into)
        if source is not None:
            cluster = read_stopped_manager(
                source, lambda: unlock_key.parse(prompt_for_key()), preview=dry_run
            )
        else:
            assert from_socket is not None
            cluster = asyncio.run(
                read_live_manager(from_socket, secrets, time.time(), SystemRandom())
            )
        _import(cluster, source, into, dry_run=dry_run, confirmed=yes)


def _import(
    cluster: SourceCluster, source: Path | None, into: StateDir, *, dry_run: bool, confirmed: bool
) -> None:
    node_id = cluster.certificates.identity.node_id
    adapted = adapt(cluster.store, node_id, cluster.location, time.time())
    plan = _plan(
        ImportPlanRequest(store=adapted.store, node_id=node_id, has_engines=cluster.has_engines)
    )
    problems = list(placement.find_problems(plan))
    at_risk = []
    if source is not None:
        root = source.absolute().parent
        stopped = {task.id for task in adapted.store.tasks if TaskLabel.HOST.is_set(task)}
        replaced = [task for task in cluster.store.tasks if task.id in stopped]
        problems += docker_volumes.find_losses(root, replaced)
        at_risk = docker_volumes.find_losses(root, adapted.store.tasks)
    if dry_run:
        try:
            require_empty(into)
        except (FailedPreconditionError, PermissionError) as error:
            problems.append(str(error))
    is_preview = dry_run or (bool(problems) and not confirmed)
    if not is_preview:
        asyncio.run(create_state_dir(into, cluster, plan.store))
    subject = f"cluster {adapted.cluster.id} from {cluster.location}"
    _show(
        f"{'would import' if is_preview else 'imported'} {subject}", [_format_counts(adapted.store)]
    )
    _show("changed by the import:", [*cluster.notes, *adapted.notes, *plan.notes])
    _show("services:", list(placement.describe(plan, node_id)))
    _show("when the workers are migrated:", at_risk)
    _show("problems:", problems)
    if dry_run:
        return
    if is_preview:
        if not (sys.stdin.isatty() and click.confirm("Import anyway?", err=True)):
            raise FailedPreconditionError(
                "nothing was imported, because some services would not run as before. Fix the"
                " problems above in the source swarm, or accept them with --yes"
            )
        asyncio.run(create_state_dir(into, cluster, plan.store))
        click.echo(f"imported {subject}")
    hostname = next(node.description.hostname for node in plan.store.nodes if node.id == node_id)
    _show(
        f"this host is manager {node_id}, the only manager; start it with",
        [_start_command(cluster, into, hostname)],
    )
    if plan.engine_id:
        _show(
            "the networks stay with Docker Engines, so join and pair the one on this host",
            _pair_commands(cluster, hostname),
        )


def _plan(request: ImportPlanRequest) -> ImportPlan:
    result = subprocess.run(  # noqa: S603 - a fixed program
        python_command("workers.import_plan"),
        input=request.SerializeToString(),
        capture_output=True,
        check=False,
    )
    if result.returncode:
        reason = last_error(result.stderr.decode(errors="replace"))
        raise SwarmError(f"cannot plan the import, so nothing was changed: {reason}")
    return ImportPlan.FromString(result.stdout)


def _show(title: str, lines: Sequence[object]) -> None:
    if lines:
        click.echo("\n  ".join([title, *map(str, lines)]))


def _format_counts(store: api.StoreSnapshot) -> str:
    counts = ((kind.table, len(getattr(store, kind.table))) for kind in KINDS)
    parts = (
        f"{count} {table if count != 1 else table[:-1]}"
        for table, count in counts
        if count and table not in _NOT_COUNTED
    )
    return ", ".join(parts)


def _start_command(cluster: SourceCluster, into: StateDir, hostname: str) -> str:
    parts = ["swarmd start"]
    if into.root != DEFAULT_STATE_DIR:
        parts.append(f"--state-dir {into.root}")
    if cluster.advertise_address:
        port = cluster.advertise_address.rpartition(":")[2]
        parts.append(f"--listen-remote-api 0.0.0.0:{port}")
        parts.append(f"--advertise-remote-api {cluster.advertise_address}")
    if hostname != socket.gethostname():
        parts.append(f"--hostname {shlex.quote(hostname)}")
    return " ".join(parts)


def _pair_commands(cluster: SourceCluster, hostname: str) -> list[str]:
    options = '--availability pause --token "$(swarmctl cluster join-token -q worker)"'
    return [
        f"docker swarm join {options} {cluster.advertise_address}",
        f"swarmctl node pair {shlex.quote(hostname)}",
    ]
