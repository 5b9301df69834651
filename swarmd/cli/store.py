"""`swarmd store`: inspect a manager's store without modifying it."""

import asyncio
import contextlib
import copy
import json
import sys
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Mapping, MutableSequence
from pathlib import Path
from random import SystemRandom
from typing import Any, Final

import click
from google.protobuf import any_pb2
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import DecodeError, Message
from google.protobuf.text_format import MessageToString

from swarmd.cli.node_report import is_locked
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.common.clock import SystemClock
from swarmd.errors import CannotBootError, ExitStatus, SwarmError, UnavailableError
from swarmd.security import data_key, key_file, unlock_key
from swarmd.security.encryption import RecordCipher
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend
from swarmd.store.backend import Row, Snapshot
from swarmd.store.consistency import decode_objects, find_inconsistencies
from swarmd.store.etcd import EtcdBackend, EtcdClient, EtcdLease
from swarmd.store.redaction import REDACTED
from swarmd.store.redaction import redact as redact_object
from swarmd.store.rows import is_known
from swarmd.store.tables import ALL_KINDS, KIND_BY_NAME

_KINDS: Final = tuple(kind.name for kind in ALL_KINDS)
_SETTLE_SECONDS: Final = 3.0
_LEASE_SECONDS: Final = 1  # the lease is never acquired


def _store_options(command: Any) -> Any:
    for option in (
        click.option(
            "--unlock-key-file",
            type=click.File("r"),
            metavar="FILE",
            help="Read a locked manager's unlock key from this file (- for standard input).",
        ),
        STATE_DIR_OPTION,
        CONFIG_OPTION,
    ):
        command = option(command)
    return command


_redact_option = click.option(
    "--redact",
    type=bool,
    default=True,
    is_flag=False,
    flag_value=True,
    show_default=True,
    help="Redact keys, secret and config data, and environment variable values."
    " Use --redact=false to show them.",
)
_format_option = click.option(
    "--format",
    "output_format",
    type=click.Choice(("text", "json")),
    default="text",
    show_default=True,
    help="Output format: protobuf text, or one JSON object per line.",
)


class _StoreGroup(click.Group):
    """A command group that reports errors without a traceback."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command, and exit with status 78 if the store cannot be read."""
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            raise  # Click exits quietly if a reader such as `head` closes the pipe
        except SwarmError as error:
            reason = str(error)
        except OSError as error:
            reason = f"{error.filename or 'the store'}: {error.strerror}"
        click.echo(f"Error: {reason}", err=True)
        sys.exit(ExitStatus.CANNOT_BOOT)


@click.group(short_help="Inspect this manager's store.", cls=_StoreGroup)
def store() -> None:
    """Inspect this manager's store without modifying it.

    A single manager does not need to be running. Multiple managers need a quorum.
    """


@store.command()
@_store_options
def check(config: Path | None, state_dir: Path, unlock_key_file: Any) -> None:  # noqa: ARG001
    """Check the store for inconsistencies.

    Exit status: 0 if the store is consistent, 1 if it is not, 78 if it cannot be read.
    """
    directory = StateDir(state_dir)
    snapshot = _load(directory, unlock_key_file)
    problems = find_inconsistencies(snapshot, str(directory.root))
    if problems and is_locked(directory):  # a running manager may be about to resolve them
        time.sleep(_SETTLE_SECONDS)
        later = find_inconsistencies(_load(directory, None), str(directory.root))
        problems = [problem for problem in problems if problem in later]
    for problem in problems:
        click.echo(problem)
    newer = Counter(row.kind for row in snapshot.rows if not is_known(row))
    for kind, count in sorted(newer.items()):
        click.echo(f"{kind}: {count} not checked, because this kind requires a newer swarmd")
    summary = f"{len(snapshot.rows)} objects, version {snapshot.version}"
    click.echo(f"{summary}: {f'{len(problems)} inconsistent' if problems else 'OK'}")
    sys.exit(ExitStatus.FAILED if problems else ExitStatus.CLEAN)


@store.command()
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    type=click.Choice(_KINDS),
    help="Print only objects of this kind. Can be repeated.",
)
@_format_option
@_redact_option
@_store_options
def dump(  # noqa: PLR0917
    config: Path | None,  # noqa: ARG001
    state_dir: Path,
    unlock_key_file: Any,
    kinds: tuple[str, ...],
    output_format: str,
    redact: bool,
) -> None:
    """Print all objects, grouped by kind."""
    directory = StateDir(state_dir)
    snapshot = _load(directory, unlock_key_file)
    objects = decode_objects(snapshot, str(directory.root))
    for kind in kinds or _KINDS:
        for obj in objects[kind].values():
            click.echo(_format_object(kind, redact_object(obj) if redact else obj, output_format))
    for row in snapshot.rows:
        if not kinds and not is_known(row):
            click.echo(_format_unknown(row, output_format, redact=redact))


@store.command(name="object")
@click.argument("kind", type=click.Choice(_KINDS))
@click.argument("reference", metavar="ID|NAME")
@_format_option
@_redact_option
@_store_options
def object_(  # noqa: PLR0917
    config: Path | None,  # noqa: ARG001
    state_dir: Path,
    unlock_key_file: Any,
    kind: str,
    reference: str,
    output_format: str,
    redact: bool,
) -> None:
    """Print one object, selected by ID, ID prefix or name."""
    directory = StateDir(state_dir)
    objects = decode_objects(_load(directory, unlock_key_file), str(directory.root))[kind]
    names = KIND_BY_NAME[kind].indexes.get("name", lambda _: ())
    matches = [objects[reference]] if reference in objects else []
    matches = matches or [obj for obj in objects.values() if reference.lower() in names(obj)]
    matches = matches or [obj for obj in objects.values() if obj.id.startswith(reference)]
    if len(matches) != 1:
        reason = f"ambiguous prefix ({len(matches)} matches)" if matches else "not found"
        raise click.ClickException(f"{kind} {reference}: {reason}")
    click.echo(
        _format_object(kind, redact_object(matches[0]) if redact else matches[0], output_format)
    )


def _format_object(kind: str, obj: Any, output_format: str) -> str:
    if output_format == "json":
        return json.dumps({"kind": kind, "object": _to_json(obj)})
    text = MessageToString(obj, as_utf8=True, indent=2)
    return f"{kind} {{\n{text}}}"


def _to_json(value: Any) -> Any:
    """Return protobuf's JSON form. It has none for a payload of an unknown type, so use Base64."""
    if isinstance(value, Mapping):
        return {key: _to_json(item) for key, item in value.items()}
    if not isinstance(value, Message):
        return list(map(_to_json, value)) if isinstance(value, MutableSequence) else value
    with contextlib.suppress(TypeError, DecodeError):
        return MessageToDict(value, preserving_proto_field_name=True)
    if isinstance(value, any_pb2.Any):
        return {"@type": value.type_url, "value": b64encode(value.value).decode()}
    nested = {field.name: item for field, item in value.ListFields() if field.message_type}
    rest = copy.deepcopy(value)
    for name in nested:
        rest.ClearField(name)
    return _to_json(rest) | _to_json(nested)


def _format_unknown(row: Row, output_format: str, *, redact: bool) -> str:
    """Format an object of an unknown kind. Any part may be secret, so all of it is redacted."""
    data = REDACTED if redact else b64encode(row.data or b"").decode()
    if output_format == "json":
        return json.dumps({"kind": row.kind, "object": {"id": row.id, "data": data}})
    return f'{row.kind} {{\n  id: "{row.id}"\n  data: "{data}"\n}}'


def _load(state_dir: StateDir, unlock_key_file: Any) -> Snapshot:
    """Read a snapshot of the store. May raise SwarmError or OSError."""
    return asyncio.run(_read(state_dir, unlock_key_file))


async def _read(state_dir: StateDir, unlock_key_file: Any) -> Snapshot:
    quorum = QuorumFile.load(state_dir.quorum)
    if quorum is None and not state_dir.store.exists():
        raise CannotBootError(f"{state_dir.root} has no store: is this node a manager?")
    cipher = _load_cipher(state_dir, unlock_key_file)
    if quorum is None:
        backend = SqliteBackend(state_dir.store, cipher)
        try:
            return await backend.read_snapshot()
        finally:
            await backend.close()
    if cipher is None:
        raise key_file.corrupt_file_error(state_dir.node_key, "it holds no data key")
    return await _read_etcd(state_dir, quorum, cipher)


def _load_cipher(state_dir: StateDir, unlock_key_file: Any) -> RecordCipher | None:
    """Return the cipher that decrypts the store, unlocking the key file if necessary."""
    if not state_dir.node_key.exists():
        return None
    if unlock_key_file is not None:
        key_file.unlock(state_dir.node_key, unlock_key.parse(_first_line(unlock_key_file)))
    elif key_file.is_encrypted(state_dir.node_key) and not unlock_key.get_cached(
        state_dir.node_key
    ):
        key_file.unlock(state_dir.node_key, unlock_key.parse(_prompt_for_key()))
    keys = data_key.read_data_keys(state_dir.node_key)
    return keys.make_cipher(state_dir.node_key) if keys else None


def _first_line(file: Any) -> str:
    try:
        return str(file.readline())
    except UnicodeDecodeError as error:
        raise CannotBootError(
            f"{file.name} is not a text file: there is no unlock key in it"
        ) from error


def _prompt_for_key() -> str:
    if not sys.stdin.isatty():
        raise CannotBootError("this manager's key file is locked: use --unlock-key-file")
    return str(click.prompt("Unlock key", hide_input=True, err=True))


async def _read_etcd(state_dir: StateDir, quorum: QuorumFile, cipher: RecordCipher) -> Snapshot:
    """Read the store from etcd, which must be running and have a quorum."""
    clock, rng = SystemClock(), SystemRandom()
    client = EtcdClient(state_dir.etcd / "client:0")
    lease = EtcdLease(client, quorum.node_id, _LEASE_SECONDS, clock, rng)
    try:
        return await EtcdBackend(client, lease, cipher, clock, rng).load()
    except UnavailableError as error:
        raise UnavailableError(
            f"the store of {state_dir.root} is in etcd: more than half of the managers must be"
            f" running, including this one ({error})"
        ) from error
    finally:
        await client.close()
