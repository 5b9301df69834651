"""The archive's files. All functions block and may raise OSError.

    v1/SERVICE_ID/TASK_ID.SLOT.FIRST_LINE_MS.REMOVED_MS.BYTES/   a task's log files
    v1/SERVICE_ID/limits.json                                    unless they are the defaults
    v1/.copies/TASK_ID/                                          container logs being copied

An entry appears with a single rename, so a crash leaves it either complete or absent.
"""

import contextlib
import json
import os
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Final

from swarmd.common.logs import fields, get_logger
from swarmd.state.state_dir import PRIVATE_DIR, replace_file
from swarmd.system.trees import remove_tree
from workers.agent.executors.supervisor import line_times, log_files
from workers.agent.task_logs.retention import Entry, Index, Policy

log = get_logger(__name__)

VERSION: Final = "v1"
COPIES: Final = ".copies"
_LIMITS: Final = "limits.json"
_BLOCK_BYTES: Final = 4096


def load(root: Path) -> Index:
    """Scan the archive, and delete what an interrupted agent left behind."""
    index = Index()
    if not root.exists():
        return index
    for path in root.iterdir():
        if path.name != VERSION:
            log.warning("ignoring retained logs in an unknown format", extra=fields(directory=path))
    remove_tree(root / VERSION / COPIES)
    for service in (root / VERSION).glob("*/"):
        entries = [Entry.parse(service.name, name) for name in os.listdir(service)]  # noqa: PTH208
        for entry in sorted(filter(None, entries), key=lambda entry: entry.removed_ms):
            if previous := index.get(entry.service_id, entry.task_id):
                delete(root, [index.remove(previous)], ())
            index.add(entry)
        if service.name in index.services:
            index.services[service.name].policy = _load_policy(service / _LIMITS)
        else:
            remove_tree(service)
    return index


def _load_policy(path: Path) -> Policy:
    try:
        saved = json.loads(path.read_bytes())
        return Policy(
            int(saved["max_bytes"]), float(saved["max_seconds"]), float(saved["task_created"])
        )
    except FileNotFoundError:
        return Policy()
    except (ValueError, TypeError, KeyError) as error:
        log.warning("ignoring invalid log retention limits", extra=fields(file=path, reason=error))
        return Policy()


def save_policy(root: Path, service_id: str, policy: Policy) -> None:
    replace_file(root / VERSION / service_id / _LIMITS, json.dumps(asdict(policy)).encode())


def entry_path(root: Path, entry: Entry) -> Path:
    return root / VERSION / entry.service_id / entry.name


def trim(path: Path, max_bytes: int) -> tuple[float, int] | None:
    """Delete the oldest backups of a task's logs until they fit.

    Return the time of the first line and the size on disk, or None if there is no output.
    """
    try:
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        return None
    try:
        names = filter(None, map(log_files.FILE_NAME.fullmatch, os.listdir(directory)))  # noqa: PTH208
        sizes = {name[0]: _disk_bytes(name[0], directory) for name in names}
        logs = [log_files.list_spans(directory, log) for log in log_files.STREAMS if log in sizes]
        for spans in logs:
            spans[:] = [span for span in spans if span.end]
        size = _BLOCK_BYTES + sum(sizes.values())
        # Take from the largest log, so that a busy stdout does not displace the errors.
        while size > max_bytes and (with_backups := [spans for spans in logs if len(spans) > 1]):
            oldest = max(with_backups, key=lambda spans: sum(span.end for span in spans)).pop(0)
            for name in sizes.keys() & {oldest.name, line_times.path(oldest.name)}:
                os.unlink(name, dir_fd=directory)
                size -= sizes[name]
        starts = [log_files.first_time(directory, spans[0]) for spans in logs if spans]
        return (min(starts), size) if starts else None
    finally:
        os.close(directory)


def _disk_bytes(name: str, directory: int) -> int:
    return -(-os.stat(name, dir_fd=directory).st_size // _BLOCK_BYTES) * _BLOCK_BYTES


def move_in(root: Path, source: Path, entry: Entry) -> None:
    """Rename a task's directory into the archive, and delete everything in it except the logs."""
    path = entry_path(root, entry)
    path.parent.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
    source.rename(path)
    for other in list(os.scandir(path)):
        if log_files.FILE_NAME.fullmatch(other.name):
            continue
        if other.is_dir(follow_symlinks=False):
            remove_tree(Path(other))
        else:
            with contextlib.suppress(OSError):
                Path(other).unlink()


def delete(root: Path, entries: Iterable[Entry], service_ids: Iterable[str]) -> None:
    """Delete entries, and the directories of services that have none left."""
    for entry in entries:
        remove_tree(entry_path(root, entry))
    for service_id in service_ids:
        with contextlib.suppress(OSError):  # Keep an entry that is not in the index yet.
            (root / VERSION / service_id / _LIMITS).unlink(missing_ok=True)
            (root / VERSION / service_id).rmdir()
