"""`swarmd import`: take over a SwarmKit or Docker Swarm cluster."""

import asyncio
import time
from pathlib import Path
from random import SystemRandom
from typing import Final

import click

from swarmd import api
from swarmd.cli.failures import report_failures
from swarmd.cli.options import CONFIG_OPTION, Directory, Socket
from swarmd.cli.unlock import prompt_for_key
from swarmd.config import DEFAULT_STATE_DIR
from swarmd.migration.adaptation import AdaptedCluster, adapt
from swarmd.migration.live_manager import read_live_manager
from swarmd.migration.new_state import create_state_dir, require_empty
from swarmd.migration.source_cluster import SourceCluster
from swarmd.migration.stopped_manager import read_stopped_manager
from swarmd.security import unlock_key
from swarmd.state.state_dir import StateDir
from swarmd.store.tables import KINDS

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
@click.option("--from-socket", type=Socket(), help="Control socket of a running manager.")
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
@click.option("--dry-run", is_flag=True, help="Show what would be imported, without importing it.")
def import_swarm(
    *,
    config: Path | None,  # noqa: ARG001
    source: Path | None,
    from_socket: Path | None,
    secrets: Path | None,
    state_dir: Path,
    dry_run: bool,
) -> None:
    """Import a SwarmKit or Docker Swarm cluster, with this host as its only manager.

    With --state-dir, everything is imported from a stopped manager. Workers keep their certificates
    and reconnect if this host has a manager address that they know. If the manager is locked, the
    unlock key is read from a prompt or from standard input.

    With --from-socket, the state is read from a running manager, which does not reveal its secrets
    or its CA key. This creates a new cluster that every node must join.

    The source is never modified. Anything that cannot be imported is listed.
    """
    if (source is None) == (from_socket is None):
        raise click.UsageError("specify either --state-dir or --from-socket.")
    if secrets is not None and from_socket is None:
        raise click.UsageError("--secrets requires --from-socket: a state directory includes them.")
    with report_failures(source):
        asyncio.run(_import(source, from_socket, secrets, StateDir(state_dir), dry_run=dry_run))


async def _import(
    source: Path | None, socket: Path | None, secrets: Path | None, into: StateDir, *, dry_run: bool
) -> None:
    if not dry_run:
        require_empty(into)
    if source is not None:
        cluster = await asyncio.to_thread(
            read_stopped_manager, source, lambda: unlock_key.parse(prompt_for_key())
        )
    else:
        assert socket is not None
        cluster = await read_live_manager(socket, secrets, time.time(), SystemRandom())
    own_id = cluster.certificates.identity.node_id
    adapted = adapt(cluster.store, own_id, cluster.location, time.time())
    if not dry_run:
        await create_state_dir(into, cluster, adapted.store)
    _report(cluster, adapted, into, dry_run=dry_run)


def _report(
    cluster: SourceCluster, adapted: AdaptedCluster, into: StateDir, *, dry_run: bool
) -> None:
    verb = "would import" if dry_run else "imported"
    click.echo(f"{verb} cluster {adapted.cluster.id} from {cluster.location}")
    click.echo(f"  {_format_counts(adapted.store)}")
    notes = [*cluster.notes, *adapted.notes]
    if notes:
        click.echo("changed by the import:")
    for note in notes:
        click.echo(f"  {note}")
    if dry_run:
        return
    node_id = cluster.certificates.identity.node_id
    click.echo(f"this host is manager {node_id}, the only manager; start it with")
    click.echo(f"  {_start_command(cluster, into)}")


def _format_counts(store: api.StoreSnapshot) -> str:
    counts = ((kind.table, len(getattr(store, kind.table))) for kind in KINDS)
    parts = (
        f"{count} {table if count != 1 else table[:-1]}"
        for table, count in counts
        if count and table not in _NOT_COUNTED
    )
    return ", ".join(parts)


def _start_command(cluster: SourceCluster, into: StateDir) -> str:
    parts = ["swarmd start"]
    if into.root != DEFAULT_STATE_DIR:
        parts.append(f"--state-dir {into.root}")
    if cluster.advertise_address:
        port = cluster.advertise_address.rpartition(":")[2]
        parts.append(f"--listen-remote-api 0.0.0.0:{port}")
        parts.append(f"--advertise-remote-api {cluster.advertise_address}")
    return " ".join(parts)
