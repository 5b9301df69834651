"""Merge Compose files, with later files extending or overriding earlier ones.

Mappings are merged by key and lists are concatenated, with two exceptions. A list that represents a
single value, such as `command`, is replaced. In a list whose entries have an identity, such as the
target of a mount, a later entry replaces the matching earlier one.
"""

from collections.abc import Callable
from typing import Any, Final

from swarmd.ctl.compose import service_options
from swarmd.ctl.compose.errors import KeyPath

_REPLACED_LISTS: Final = frozenset({"command", "entrypoint", "test", "aliases"})
_IDENTITIES: Final[dict[str, Callable[[dict[str, Any]], Any]]] = {
    "ports": lambda port: (port.get("published") or (port["target"],), port.get("protocol", "tcp")),
    "volumes": lambda volume: volume["target"],
    "secrets": lambda reference: reference["source"],
    "configs": lambda reference: reference["source"],
}


def merge(base: Any, override: Any, key: str = "") -> Any:
    """Merge two canonical values recursively. `key` is the key under which both appear."""
    if isinstance(base, dict) and isinstance(override, dict):
        if key == "logging" and _changes_driver(base, override):
            return override
        merged = {
            name: merge(base[name], override[name], name) for name in base if name in override
        }
        if key in (service_options.KEY, service_options.DEFAULTS_KEY):
            merged |= service_options.merge_mappings(base, override)
        return {**base, **override, **merged}
    if not (isinstance(base, list) and isinstance(override, list)) or key in _REPLACED_LISTS:
        return override
    identity = _IDENTITIES.get(key)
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
