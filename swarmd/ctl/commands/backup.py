"""The `swarmctl backup` command."""

import asyncio
import contextlib
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeVar

import click

from swarmd.api.protos.artifacts_pb2 import ReadUploadRequest, UploadStatus
from swarmd.api.protos.backup_pb2 import BackupInfo, BackupPart, TakeBackupRequest, UploadChunk
from swarmd.common.concurrency import time_limit
from swarmd.common.text import first_line
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.stdio import is_null
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.errors import UnavailableError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import get_status_name
from swarmd.rules.display.words import counted
from swarmd.rules.releases import upload_copies
from swarmd.security import recovery_key
from swarmd.security.backup_format import (
    BASE_FORMAT,
    UPLOADS_FORMAT,
    PartWriter,
    SecretKind,
    encode_passphrase,
)
from swarmd.state.state_dir import fsync_path
from swarmd.system.files.flushing import flush_user_files

_STDOUT: Final = Path("-")
_IDLE_TIMEOUT_SECONDS: Final = 30.0
T = TypeVar("T")


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl backup cluster.backup
    swarmctl backup --passphrase-file /root/backup.pass --force /mnt/backups/cluster.backup
    swarmctl backup - | ssh backup-host 'cat > cluster.backup'
    """,
)
@click.argument("file", type=click.Path(path_type=Path, allow_dash=True))
@click.option(
    "-p",
    "--passphrase",
    is_flag=True,
    help="Encrypt with a passphrase, read from a prompt or from standard input",
)
@click.option(
    "--passphrase-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Encrypt with the passphrase on the first line of a file (- for standard input)",
)
@click.option(
    "--include-uploads/--no-uploads",
    default=True,
    help="Include the uploaded artifacts (the default), or omit them",
)
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists")
@with_control
async def backup(
    control: Control,
    file: Path,
    *,
    passphrase: bool,
    passphrase_file: Any,
    include_uploads: bool,
    force: bool,
) -> int:
    """Back up the cluster to an encrypted file

    The backup contains the uploads and all objects, including secrets, join tokens and the root CA
    key. Without a passphrase, it is encrypted with a new recovery key that is displayed only once,
    on standard error.

    The exit status is 1 if the backup was written without an upload that a service uses, because no
    reachable manager has it.

    Use - as FILE to write to standard output. To restore a backup, run `swarmd restore`.
    """
    _check_destination(file, force=force)
    kind, secret = _get_secret(passphrase_file, prompt=passphrase)
    if kind is SecretKind.RECOVERY_KEY:
        _check_key_is_shown(file)
    source = _Source(control, include_uploads=include_uploads)
    try:
        with _open_atomic(file, force=force) as out:
            size = await _write_backup(source, out, kind, secret)
    except OSError as error:
        raise click.ClickException(
            f"cannot write {_display_name(file)}: {error.strerror}"
        ) from error
    info = source.info
    contents = f"{sum(info.counts.values())} objects"
    if include_uploads:
        contents += f", {counted(len(info.needed.uploads) - len(source.omitted), 'upload')}"
    summary = f"{_display_name(file)}: cluster {info.cluster_id}, {contents}, {size:,} bytes"
    click.echo(f"{summary}, as of version {info.version}", err=True)
    if kind is SecretKind.RECOVERY_KEY:
        click.echo(
            "Recovery key (required to restore this backup and shown only once). Store it "
            f"separately from the backup:\n\n    {recovery_key.encode(secret)}\n",
            err=True,
        )
    return _report_omitted(source)


class _Source:
    """The parts of one backup: the leader's snapshot, then the uploads that it refers to."""

    def __init__(self, control: Control, *, include_uploads: bool) -> None:
        self._control = control
        self.include_uploads = include_uploads
        self.info = BackupInfo()
        self.omitted: list[UploadStatus] = []
        """The uploads that were requested, but that no manager could send."""

    async def parts(self) -> AsyncIterator[BackupPart]:
        snapshot = self._control.backup.Take(TakeBackupRequest(), metadata=(NO_RECEIVE_LIMIT,))
        async for part in _with_idle_timeout(snapshot):
            if part.HasField("info"):
                self.info = part.info
            yield part
        if not self.info.cluster_id:
            raise UnavailableError("the manager sent no data: try again")
        for upload in self.info.needed.uploads if self.include_uploads else ():
            async for part in self._read_upload(upload):
                yield part

    async def _read_upload(self, upload: UploadStatus) -> AsyncIterator[BackupPart]:
        stream = self._control.artifacts.ReadUpload(ReadUploadRequest(digest=upload.digest))
        has_started = False
        try:
            async for chunk in _with_idle_timeout(stream):
                has_started = True
                yield BackupPart(
                    upload=UploadChunk(digest=upload.digest, size=chunk.size, data=chunk.data)
                )
        except Exception as error:
            if get_status_name(error) != "NOT_FOUND" or has_started:
                raise
            self.omitted.append(upload)


def _report_omitted(source: _Source) -> int:
    """Report the uploads that the backup lacks, and return the exit status."""
    for upload in source.omitted:
        warn(
            f"the backup lacks {printable(upload_copies.title(upload))}, which no"
            " reachable manager can send: see `swarmctl upload ls`"
        )
    return int(any(upload.services for upload in source.omitted))


def _check_destination(file: Path, *, force: bool) -> None:
    if file == _STDOUT:
        if sys.stdout.isatty():
            raise click.UsageError("a backup is binary: write it to a file or a pipe.")
    elif file.is_dir():
        raise click.ClickException(f"{file} is a directory: specify a file name")
    elif file.exists() and not force:
        raise click.ClickException(f"{file} already exists: use --force to replace it")


def _check_key_is_shown(file: Path) -> None:
    if is_null(sys.stderr):
        problem = "standard error is discarded, and the recovery key would be lost with it"
        message = f"{problem}: use --passphrase-file"
        if file != _STDOUT:
            click.echo(f"Error: {message}")  # the only place where anyone can read it
        raise click.ClickException(message)


def _get_secret(file: Any, *, prompt: bool) -> tuple[SecretKind, bytes]:
    """Read the passphrase if the user requested one, or generate a recovery key."""
    if file is None and not prompt:
        return SecretKind.RECOVERY_KEY, recovery_key.generate()
    if file is not None:
        text = first_line(file)
    elif sys.stdin.isatty():
        text = click.prompt("Passphrase", hide_input=True, confirmation_prompt=True, err=True)
    else:
        text = sys.stdin.readline()
    text = text.rstrip("\r\n")
    if not text:
        raise click.UsageError("an empty passphrase is not allowed.")
    return SecretKind.PASSPHRASE, encode_passphrase(text)


@contextlib.contextmanager
def _open_atomic(file: Path, *, force: bool) -> Iterator[BinaryIO]:
    """Open a temporary file, then sync it and rename it to `file` if the block succeeds.

    Standard output is written directly. I/O failures raise OSError.
    """
    if file == _STDOUT:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        flush_user_files([Path("/dev/stdout")])
        return
    descriptor, temporary = tempfile.mkstemp(prefix=f".{file.name}.", dir=file.parent)  # mode 0600
    try:
        with os.fdopen(descriptor, "wb") as out:
            yield out
            out.flush()
            os.fsync(out.fileno())
        _check_destination(file, force=force)
        Path(temporary).replace(file)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    fsync_path(file.parent)


async def _write_backup(source: _Source, out: BinaryIO, kind: SecretKind, secret: bytes) -> int:
    """Encrypt and write the parts as they arrive, and return the size of the backup."""
    version = UPLOADS_FORMAT if source.include_uploads else BASE_FORMAT
    writer = await asyncio.to_thread(PartWriter, out, kind, secret, version)
    async for part, last in _mark_last(source.parts()):
        await asyncio.to_thread(writer.write, part.SerializeToString(), last=last)
    return writer.size


async def _with_idle_timeout(stream: Any) -> AsyncIterator[Any]:
    """Yield the parts of the stream, and raise UnavailableError if the manager stalls."""
    parts = aiter(stream)
    while True:
        try:
            async with time_limit(_IDLE_TIMEOUT_SECONDS):
                part = await anext(parts, None)
        except TimeoutError as error:
            message = (
                f"the manager sent nothing for {_IDLE_TIMEOUT_SECONDS:g} s: nothing was written"
            )
            raise UnavailableError(message) from error
        if part is None:
            return
        yield part


async def _mark_last(stream: AsyncIterator[T]) -> AsyncIterator[tuple[T, bool]]:
    """Yield `(item, is_last)` pairs. No item is marked last unless the stream ends cleanly."""
    pending: list[T] = []
    async for item in stream:
        if pending:
            yield pending.pop(), False
        pending.append(item)
    if pending:
        yield pending.pop(), True


def _display_name(file: Path) -> str:
    return "standard output" if file == _STDOUT else str(file)
