"""Merge Compose files, with later files extending or overriding earlier ones.

Mappings are merged by key and lists are concatenated, with two exceptions. A list that represents a
single value, such as `command`, is replaced. In a list whose entries have an identity, such as the
target of a mount, a later entry replaces the matching earlier one.
"""

from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Any, Final

from swarmd.ctl.compose import service_options
from swarmd.ctl.compose.errors import KeyPath

_Identities = dict[str, Callable[[Any], Any]]
_REPLACED_LISTS: Final = frozenset({"command", "entrypoint", "test"})
_STACK_IDENTITIES: Final[_Identities] = {
    "ports": lambda port: (port.get("published") or (port["target"],), port.get("protocol", "tcp")),
    "volumes": lambda volume: volume["target"],
    "secrets": lambda reference: reference["source"],
    "configs": lambda reference: reference["source"],
}
_COMPOSE_IDENTITIES: Final[_Identities] = _STACK_IDENTITIES | {
    "secrets": lambda item: PurePosixPath("/run/secrets", item.get("target") or item["source"]),
    "configs": lambda item: PurePosixPath("/", item.get("target") or item["source"]),
    "env_file": lambda entry: PurePosixPath(entry["path"]),
}
_SHORT_DEPENDENCY: Final = {"condition": "service_started", "required": True}


def merge(base: Any, override: Any, key_path: KeyPath = (), *, as_compose: bool = False) -> Any:
    """Merge two canonical values recursively, by the rules of Compose or of `docker stack`."""
    key = key_path[-1] if key_path else ""
    if isinstance(base, dict) and isinstance(override, dict):
        if key_path[2:] == ("logging",) and _changes_driver(base, override):
            return override
        if as_compose and key_path[2:-1] == ("depends_on",) and base and not override:
            override = _SHORT_DEPENDENCY
        merged = {
            name: merge(base[name], override[name], (*key_path, name), as_compose=as_compose)
            for name in base
            if name in override
        }
        if key_path[2:] == (service_options.KEY,) or key_path == (service_options.DEFAULTS_KEY,):
            merged |= service_options.merge_mappings(base, override)
        return {**base, **override, **merged}
    is_replaced = key in _REPLACED_LISTS or (key == "aliases" and not as_compose)
    if not (isinstance(base, list) and isinstance(override, list)) or is_replaced:
        return override
    identity = (_COMPOSE_IDENTITIES if as_compose else _STACK_IDENTITIES).get(str(key))
    if identity is None:
        return base + [entry for entry in override if entry not in base]
    return list({identity(entry): entry for entry in (*base, *override)}.values())


def discard(value: Any, key_path: KeyPath) -> None:
    """Remove a key, which a later file resets or overrides, from a canonical value."""
    key, rest = key_path[0], key_path[1:]
    if not isinstance(value, dict) or key not in value:
        return
    if not rest:
        del value[key]
    elif isinstance(value[key], str):  # The canonical form of a mapping under x-swarmd.
        items = value[key].split(",")
        value[key] = ",".join(item for item in items if item.partition("=")[0] != rest[0])
    else:
        discard(value[key], rest)


def drop_emptied_options(value: dict[str, Any], replaced: list[KeyPath]) -> None:
    """Remove the options of a file that only reset entries, because an empty one clears all."""
    for key_path in replaced:
        match key_path:
            case ("services", name, service_options.KEY, option, _):
                extension = value["services"][name][service_options.KEY]
            case (service_options.DEFAULTS_KEY, option, _):
                extension = value[service_options.DEFAULTS_KEY]
            case _:
                continue
        if extension.get(str(option)) == "":
            del extension[str(option)]


def _changes_driver(base: dict[str, Any], override: dict[str, Any]) -> bool:
    """Return whether the files name different log drivers, whose options are incompatible."""
    old, new = base.get("driver"), override.get("driver")
    return bool(old and new and old != new)
