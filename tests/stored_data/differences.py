"""Compare stored objects with recorded ones, and name the changes that are expected."""

import json
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from itertools import chain
from typing import Any, Final

from tests.stored_data.snapshots import Objects, is_since

# The patterns match `KIND NAME created|deleted` and `KIND NAME FIELD set|changed|cleared`.
_BY_ANY_WRITE: Final = ("* meta.version.index changed", "* meta.updated_at changed")
BY_BACKUP: Final = ("backup * changed", "command last *", "journal * created", "journal * set")
BY_RESTORE: Final = (
    *_BY_ANY_WRITE,
    # A new node replaces the manager, and its tasks and leases end.
    "cluster default blacklisted_certificates.* set",
    "node * attachments.* cleared",
    "node * description.* cleared",
    "node * manager_status.* cleared",
    "node * status.* cleared",
    "node * meta.created_at changed",
    "node * unreported_since set",
    "task * status.*",
    "lease * deleted",
    # A scheduled job skips the runs since the backup.
    "service yearly job_status.last_execution changed",
    "service yearly runs.* set",
)
_BY_START: Final = (
    *_BY_ANY_WRITE,
    # The node registers, with another host name.
    "node * attachments.* set",
    "node * description.*",
    "node * manager_status.*",
    "node * status.*",
    "node * unreported_since cleared",
    "node * spec.annotations.labels.swarmd.former-hostnames set",
    "data * copies.*",
    "data * home.hostname changed",
    "data * home.stamp.used_at changed",
    # The programs start.
    "task * created",
    "task * annotations.labels.swarmd.* set",
    "task * desired_state changed",
    "task * node_id set",
    "task * status.*",
    "lease * created",
    "record * created",
    "record * working_at *",
    "journal * created",
    "journal * entries.* set",
    # One of them keeps crashing, and the volume has no plugin.
    "task broken deleted",
    "breaker * changed",
    "breaker * probe_task_id set",
    "volume disk spec.annotations.indices.*",
    # Years have passed: a job is due, and the pause, unsent alerts and a certificate have expired.
    "service yearly job_status.* changed",
    "service yearly update_status.*",
    "service yearly runs.* changed",
    "pause * deleted",
    "alert * created",
    "alert * set",
    "alert * changed",
    "alert * cleared",
    "delivery * created",
    "delivery * deleted",
    "domain shop.internal attempted_at changed",
    "domain shop.internal not_* changed",
    "secret proxy/shop.internal spec.data changed",
)
# What a start adds to the data of the releases before each of these.
_ADDED_IN: Final = {
    "0.2.0": ("network * created", "network * driver_state.* set", "network * ipam.* set"),
    "0.3.0": ("service * endpoint.virtual_ips.*.native_addr set",),
    "0.5.0": ("data * created", "pin * replica set"),
    "0.6.0": ("data * format changed", "data * set"),
    "0.9.0": (
        "service yearly runs.* set",
        "service blog_migrate runs.* set",
        "success * deleted",
        "task * annotations.labels.swarmd.runs-once set",
    ),
}


def by_start(version: str) -> list[str]:
    """Return the changes that a start makes to the data of a release."""
    added = (patterns for first, patterns in _ADDED_IN.items() if not is_since(version, first))
    return [*_BY_START, *chain.from_iterable(added)]


def check_changes(recorded: Objects, current: Objects, expected: Sequence[str]) -> None:
    """Fail if any object or field differs, unless one of the patterns matches the change."""
    unexpected = [
        f"{change}{values}"
        for kind in sorted(recorded | current)
        for change, values in _compare(kind, recorded.get(kind, {}), current.get(kind, {}))
        if not any(fnmatchcase(change, pattern) for pattern in expected)
    ]
    assert not unexpected, "\n".join(["unexpected changes:", *unexpected])


def replace_id(objects: Objects, old_id: str, new_id: str) -> Objects:
    return json.loads(json.dumps(objects).replace(old_id, new_id))


def name_of(obj: Any) -> str:
    """Return the name of an object, or that of a task's service. Other kinds have only an ID."""
    annotations = obj.get("service_annotations") or obj.get("spec", obj).get("annotations", {})
    return annotations.get("name", obj["id"])


def _compare(kind: str, old: dict[str, Any], new: dict[str, Any]) -> Iterator[tuple[str, str]]:
    for key, obj in (old | new).items():
        title = f"{kind} {name_of(obj)}"
        if key not in old or key not in new:
            yield f"{title} {'created' if key in new else 'deleted'}", ""
            continue
        before, after = dict(_flatten(old[key])), dict(_flatten(new[key]))
        for path in before | after:
            if before.get(path) != after.get(path):
                verb = "set" if path not in before else "changed" if path in after else "cleared"
                yield f"{title} {path} {verb}", f": {before.get(path)} -> {after.get(path)}"


def _flatten(value: Any, *path: str) -> Iterator[tuple[str, Any]]:
    if value and isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _flatten(item, *path, str(key))
    else:
        yield ".".join(path), value
