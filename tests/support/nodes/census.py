"""Count the objects of a Python process on request. A test installs this file as sitecustomize."""

import contextlib
import gc
import json
import os
import signal
import sys
import types
import weakref
from collections import Counter, deque
from pathlib import Path

SIGNAL = signal.SIGWINCH
LIBRARY = "(library) "
"""Marks threads, timers, pooled connections and the like, whose number varies with the load."""
_LIBRARIES = (sys.stdlib_module_names - {"builtins", "functools"}) | {"docker", "urllib3"}
_COLLECTIONS = (dict, list, set, frozenset, tuple, deque)


def count() -> Counter:
    """Return the number of instances of each class, and of entries in each named collection."""

    gc.collect()
    counts = Counter()
    for item in gc.get_objects():
        if type(item) is weakref.ref and item() is None:
            continue  # sqlite3 keeps those of up to 200 closed cursors.
        owner, variables = _variables(item)
        if str(type(item).__module__).partition(".")[0] in _LIBRARIES:
            owner = LIBRARY + owner
        if type(item) is types.CoroutineType or type(item).__module__ != "builtins":
            counts[owner] += 1
        for name, value in variables.items():
            if not str(name).startswith("__") and (size := _entries(value)):
                counts[f"{owner}.{name}"] += size
    return counts


def _variables(item) -> tuple[str, dict]:
    kind, variables = type(item), {}
    if kind is types.ModuleType or issubclass(kind, type):
        return item.__name__, dict(vars(item))
    if kind in (types.CoroutineType, types.AsyncGeneratorType):
        frame = item.cr_frame if kind is types.CoroutineType else item.ag_frame
        return item.__qualname__, dict(frame.f_locals) if frame else {}
    if kind is types.FunctionType:
        for name, cell in zip(item.__code__.co_freevars, item.__closure__ or (), strict=True):
            with contextlib.suppress(ValueError):
                variables[name] = cell.cell_contents
        return item.__qualname__, variables
    if kind.__name__ == "_lru_cache_wrapper" and item.cache_info().maxsize is None:
        return item.__qualname__, {"cache": [None] * item.cache_info().currsize}
    for name in (
        "__dict__",
        *(n for base in kind.__mro__ for n in vars(base).get("__slots__", ())),
    ):
        with contextlib.suppress(AttributeError, TypeError):
            value = object.__getattribute__(item, name)
            variables |= value if name == "__dict__" else {name: value}
    return kind.__qualname__, variables


def _entries(value, depth: int = 3) -> int:
    if not (depth and issubclass(type(value), _COLLECTIONS)):
        return 0
    items = list(value.values() if isinstance(value, dict) else value)
    return len(items) + sum(_entries(item, depth - 1) for item in items)


def _write(*_: object) -> None:
    gc.unfreeze()
    for item in gc.get_objects():  # A cache with a limit is not a leak.
        if type(item).__name__ == "_lru_cache_wrapper" and item.cache_info().maxsize:
            item.cache_clear()
    path = Path(__file__).with_name(f"{os.getpid()}.new")
    path.write_bytes(json.dumps(count()).encode())
    path.replace(path.with_suffix(".json"))


if __name__ == "sitecustomize":
    signal.signal(SIGNAL, _write)
