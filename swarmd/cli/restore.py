"""`swarmd restore`: restore a cluster from a backup."""

import asyncio
import socket
import sys
import time
from codecs import BOM_UTF8
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from random import SystemRandom
from typing import Any, BinaryIO, Final

import click

from swarmd import api
from swarmd.api import times
from swarmd.cli.failures import report_failures
from swarmd.cli.lifecycle import count_tasks
from swarmd.cli.membership import membership
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.common.clock import SystemClock
from swarmd.common.text import first_line
from swarmd.ctl.command_line.warning import warn
from swarmd.errors import PermissionDeniedError
from swarmd.node.lock import hold_lock
from swarmd.rpc.channel import fetch_identity
from swarmd.rpc.sockets import is_local_address, split_host_port
from swarmd.rules.display.words import counted
from swarmd.rules.releases import upload_copies
from swarmd.security import recovery_key
from swarmd.security.backup_format import BackupHeader, SecretKind, encode_passphrase
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir, make_private
from swarmd.store import recovery
from swarmd.store.consistency import find_inconsistencies
from swarmd.store.recovery import RestorePlan
from swarmd.store.takeover import Host

_PROMPTS: Final = {SecretKind.PASSPHRASE: "Passphrase", SecretKind.RECOVERY_KEY: "Recovery key"}


@click.command(short_help="Restore a cluster from a backup.")
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.argument("file", type=click.File("rb"))
@click.option(
    "--passphrase-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the passphrase or recovery key from this file's first line (- is standard input).",
)
@click.option("--force", is_flag=True, help="Move any existing node state aside.")
@click.option(
    "--dry-run", is_flag=True, help="Verify and summarize the backup without restoring it."
)
def restore(  # noqa: PLR0917
    config: Path | None,  # noqa: ARG001
    state_dir: Path,
    file: BinaryIO,
    passphrase_file: Any,
    force: bool,
    dry_run: bool,
) -> None:
    """Restore a cluster from a backup, with this host as its only manager.

    FILE is a backup created by `swarmctl backup`, or - for standard input. The state directory must
    not contain a node, and the backup's managers must be stopped. The passphrase or recovery key is
    read from a prompt or from standard input.

    Run `swarmd start` afterwards. Workers reconnect to the manager addresses that they know.
    """
    directory = StateDir(state_dir)
    with report_failures(file.name):
        if not dry_run:
            _check_unused(directory, force=force)
        plan = _read_backup(file, passphrase_file, _identify_host(directory))
        _print_summary(plan)
        _check_managers(plan, dry_run=dry_run)
        if dry_run:
            _print_uploads(plan, {chunk.digest for chunk in plan.uploads})
        else:
            asyncio.run(_restore(plan, directory, force=force))
        _print_skipped_runs(plan)


def _check_unused(state_dir: StateDir, *, force: bool) -> None:
    existing = state_dir.cluster_state_paths()
    if existing and not force:
        names = ", ".join(path.name for path in existing)
        raise click.ClickException(
            f"{state_dir.root} already contains a node ({names}): use another --state-dir, or"
            " --force to move it aside"
        )
    if running := count_tasks(state_dir):
        raise click.ClickException(
            f"{running} tasks of the node in {state_dir.root} are still running: run"
            " `swarmd stop --tasks` first"
        )


def _identify_host(state_dir: StateDir) -> Host:
    try:
        identity = membership(state_dir)
    except OSError:
        identity = None  # A dry run needs no access to the state directory.
    return Host(identity.node_id if identity else "", socket.gethostname())


def _read_backup(file: BinaryIO, passphrase_file: Any, host: Host) -> RestorePlan:
    if file is sys.stdin.buffer and passphrase_file is None:
        raise click.UsageError("--passphrase-file is required if the backup is on standard input.")
    header = BackupHeader.read(file, file.name)
    secret = _read_secret(header.kind, passphrase_file)
    try:
        return recovery.read_backup(file, header, secret, time.time(), SystemRandom(), host=host)
    except PermissionDeniedError:
        if header.kind is not SecretKind.PASSPHRASE:
            raise
    # Stored data: 0.1.0 treated a byte order mark in the file as part of the passphrase.
    return recovery.read_backup(
        file, header, BOM_UTF8 + secret, time.time(), SystemRandom(), host=host
    )


def _read_secret(kind: SecretKind, file: Any) -> bytes:
    if file is not None:
        text = first_line(file)
    elif sys.stdin.isatty():
        text = click.prompt(_PROMPTS[kind], hide_input=True, err=True)
    else:
        text = sys.stdin.readline()
    text = text.rstrip("\r\n")
    return encode_passphrase(text) if kind is SecretKind.PASSPHRASE else recovery_key.parse(text)


def _print_summary(plan: RestorePlan) -> None:
    info = plan.info
    taken = datetime.fromtimestamp(times.seconds(info.taken_at), UTC)
    when = f"{taken:%Y-%m-%d %H:%M:%S} UTC"
    click.echo(f"cluster {info.cluster_id} as of {when} (version {info.version})")
    counts = (f"{kind} {count}" for kind, count in sorted(info.counts.items()) if count)
    click.echo(f"  {', '.join(counts)}")
    for finding in find_inconsistencies(plan.original):
        warn(finding)


def _print_uploads(plan: RestorePlan, available: Collection[str]) -> None:
    needed = plan.info.needed.uploads
    missing = [upload for upload in needed if upload.digest not in available]
    if needed:
        click.echo(f"{len(needed) - len(missing)} of {counted(len(needed), 'upload')} available")
    for upload in missing:
        if upload.services:
            warn(
                f"{upload_copies.title(upload)} is not in the backup: deploy the same"
                " files again after the restore"
            )


def _check_managers(plan: RestorePlan, *, dry_run: bool) -> None:
    """Refuse while a manager from the backup responds. A dry run only warns."""
    with ThreadPoolExecutor() as pool:
        for problem in filter(None, pool.map(_probe_manager, plan.takeover.removed)):
            if not dry_run:
                raise click.ClickException(problem)
            warn(problem)


def _probe_manager(node: api.Node) -> str:
    addresses = [node.manager_status.addr]
    host, port = split_host_port(addresses[0])
    if is_local_address(host):  # A single server listens only on loopback.
        addresses.append(f"127.0.0.1:{port}")
    for address in dict.fromkeys(addresses):
        if (identity := fetch_identity(address)) is not None and identity.node_id == node.id:
            return (
                f"manager {node.id} is still running at {address}, so every task would run"
                " twice. Stop the old cluster first with `swarmd stop --tasks` on its hosts"
            )
    return ""


async def _restore(plan: RestorePlan, state_dir: StateDir, *, force: bool) -> None:
    make_private(state_dir.root)
    async with hold_lock(state_dir.lock, SystemClock(), asyncio.Event()):
        _check_unused(state_dir, force=force)
        staged = await recovery.stage(plan, state_dir)
        old_state = recovery.install_staged(staged, state_dir)
    if old_state is not None:
        click.echo(f"moved the previous state to {old_state}: delete it after checking the restore")
    _print_uploads(plan, {path.name for path in ArtifactDirs(state_dir).uploads.glob("*")})
    _print_next_steps(plan)


def _print_next_steps(plan: RestorePlan) -> None:
    takeover = plan.takeover
    click.echo(f"this host is manager {takeover.node.id}, the only manager; run `swarmd start`")
    if takeover.removed:
        click.echo(f"  removed managers (tasks are replaced): {_format_nodes(takeover.removed)}")
        click.echo(
            "  if one of them recovers, run `swarmd leave --force` on it before a worker connects"
            " to it, then `swarmd join`"
        )
    for replica, hostname in sorted(takeover.waiting.items()):
        click.echo(f"  {replica} waits for its data, which was on {hostname}")
    if takeover.waiting:
        click.echo(
            "  a replica starts when a host joins or starts with its data directory in place;"
            " otherwise, see `swarmctl data move --help`"
        )
    if takeover.demoted:
        click.echo(f"  kept as workers (promotion incomplete): {_format_nodes(takeover.demoted)}")
    addresses = sorted({node.manager_status.addr for node in takeover.removed} - {""})
    if addresses:
        click.echo(
            f"  workers look for a manager at {', '.join(addresses)}: give this host one of these"
            " addresses, or start them with --join-addr and the worker token"
        )


def _print_skipped_runs(plan: RestorePlan) -> None:
    if plan.takeover.skipped:
        click.echo("these jobs skip the runs that the old cluster may have made since the backup:")
    for name in plan.takeover.skipped:
        click.echo(f"  {name}: to run it after the start, use `swarmctl service run {name}`")


def _format_nodes(nodes: Sequence[api.Node]) -> str:
    return ", ".join(f"{node.id} ({node.description.hostname or 'no name'})" for node in nodes)
