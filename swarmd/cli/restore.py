"""swarmd restore: this host goes on with the cluster of a backup, as its only manager."""

import asyncio
import sys
import time
from codecs import BOM_UTF8
from collections.abc import Sequence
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
from swarmd.cli.options import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.clock import SystemClock
from swarmd.errors import PermissionDeniedError
from swarmd.node.lock import hold_lock
from swarmd.rpc.channel import fetch_identity
from swarmd.security import recovery_key
from swarmd.security.backup_format import BackupHeader, SecretKind, encode_passphrase
from swarmd.state.state_dir import StateDir, make_private
from swarmd.store import recovery
from swarmd.store.consistency import find_inconsistencies
from swarmd.store.recovery import RestorePlan
from swarmd.text import first_line

_NAMES: Final = {SecretKind.PASSPHRASE: "Passphrase", SecretKind.RECOVERY_KEY: "Recovery key"}


@click.command(short_help="Go on with the cluster of a backup on this host.")
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.argument("file", type=click.File("rb"))
@click.option(
    "--passphrase-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the passphrase or recovery key from this file's first line (- is standard input).",
)
@click.option("--force", is_flag=True, help="Move aside what this state directory has of a node.")
@click.option(
    "--dry-run", is_flag=True, help="Only say what the backup holds, and whether it is whole."
)
def restore(  # noqa: PLR0917
    config: Path | None,  # noqa: ARG001
    state_dir: Path,
    file: BinaryIO,
    passphrase_file: Any,
    force: bool,
    dry_run: bool,
) -> None:
    """Go on with the cluster of a backup, with this host as its only manager.

    FILE is what `swarmctl backup` wrote (- is standard input). The state directory must hold no
    node. Asks for the passphrase or the recovery key, or reads it from standard input. Afterwards
    `swarmd start`: workers come back by the addresses that they know.
    """
    place = StateDir(state_dir)
    with report_failures(file.name):
        if not dry_run:
            _check_free(place, force=force)
        restored = _read(file, passphrase_file)
        _say_what(restored)
        _say_who_runs(restored)
        if not dry_run:
            asyncio.run(_restore(restored, place, force=force))


def _check_free(place: StateDir, *, force: bool) -> None:
    there = place.cluster_state_paths()
    if there and not force:
        raise click.ClickException(
            f"{place.root} holds a node already ({', '.join(one.name for one in there)}): give "
            "another --state-dir, `swarmd leave` first, or --force to move that aside"
        )
    if running := count_tasks(place):
        raise click.ClickException(
            f"{running} tasks of the node in {place.root} still run: `swarmd stop --tasks` first"
        )


def _read(file: BinaryIO, passphrase_file: Any) -> RestorePlan:
    if file is sys.stdin.buffer and passphrase_file is None:
        raise click.UsageError("with the backup on standard input, give --passphrase-file.")
    head = BackupHeader.read(file, file.name)
    secret = _secret(head.kind, passphrase_file)
    try:
        return recovery.read_backup(file, head, secret, time.time(), SystemRandom())
    except PermissionDeniedError:
        if head.kind is not SecretKind.PASSPHRASE:
            raise
    # The first release took the byte-order mark of a passphrase's file for a letter of it.
    return recovery.read_backup(file, head, BOM_UTF8 + secret, time.time(), SystemRandom())


def _secret(kind: SecretKind, file: Any) -> bytes:
    if file is not None:
        text = first_line(file)
    elif sys.stdin.isatty():
        text = click.prompt(_NAMES[kind], hide_input=True, err=True)
    else:
        text = sys.stdin.readline()
    text = text.rstrip("\r\n")
    return encode_passphrase(text) if kind is SecretKind.PASSPHRASE else recovery_key.parse(text)


def _say_what(restored: RestorePlan) -> None:
    info = restored.info
    taken = datetime.fromtimestamp(times.seconds(info.taken_at), UTC)
    when = f"{taken:%Y-%m-%d %H:%M:%S} UTC"
    click.echo(f"cluster {info.cluster_id} as of {when} (version {info.version})")
    counts = (f"{kind} {count}" for kind, count in sorted(info.counts.items()) if count)
    click.echo(f"  {', '.join(counts)}")
    for finding in find_inconsistencies(restored.original):
        click.echo(f"Warning: {finding}", err=True)


def _say_who_runs(restored: RestorePlan) -> None:
    """The managers of then, if they were not lost after all."""
    known = {one.id: one.manager_status.addr for one in restored.takeover.removed}
    with ThreadPoolExecutor() as asking:
        shown = asking.map(fetch_identity, known.values())
    for (name, address), there in zip(known.items(), shown, strict=True):
        if there is not None and there.node_id == name:
            click.echo(
                f"Warning: manager {name} still runs at {address}. With two clusters, each task"
                " runs twice: end that one first (`swarmd stop --tasks` on its hosts)",
                err=True,
            )


async def _restore(restored: RestorePlan, place: StateDir, *, force: bool) -> None:
    make_private(place.root)
    async with hold_lock(place.lock, SystemClock(), asyncio.Event()):
        _check_free(place, force=force)
        made = await recovery.stage(restored, place)
        aside = recovery.install_staged(made, place)
    if aside is not None:
        click.echo(f"what was in {place.root} is in {aside} now: delete it once all is well")
    _say_who(restored)


def _say_who(restored: RestorePlan) -> None:
    after = restored.takeover
    click.echo(f"this host is manager {after.node.id}, alone; go on with `swarmd start`")
    if after.removed:
        click.echo(f"  removed, its tasks replaced: {_named(after.removed)}")
        click.echo(
            "  should one of these come back: `swarmd leave --force` there, before it meets a"
            " worker; then `swarmd join`"
        )
    if after.demoted:
        click.echo(f"  stays a worker, as promoting it had only begun: {_named(after.demoted)}")
    addresses = sorted({one.manager_status.addr for one in after.removed} - {""})
    if addresses:
        click.echo(
            f"  workers look for a manager at {', '.join(addresses)}: have this host answer at one"
            " of these, or start them with --join-addr and the worker's token"
        )


def _named(nodes: Sequence[api.Node]) -> str:
    return ", ".join(f"{one.id} ({one.description.hostname or 'no name'})" for one in nodes)
