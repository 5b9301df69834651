"""Refuse a rollback to files that a tool such as Capistrano has deleted.

A manager sees only its own server's files. With several nodes, such a rollback fails and is undone.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.common.concurrency import time_limit
from swarmd.errors import FailedPreconditionError
from swarmd.store import ReadTx, Store, WriteTx
from workers.manager.deployments import changes

Stat = Callable[[str], object]
_STAT_SECONDS: Final = 2.0  # A mount that hangs must not prevent a rollback.


async def check(
    store: Store, stack: str, roll_back: Callable[[WriteTx], object], stat: Stat
) -> None:
    """Raise FailedPreconditionError if the rollback would give a service a path that is missing."""

    def find_restored(tx: WriteTx) -> dict[str, str]:
        current = _paths(tx, stack)
        with tx.trial():
            roll_back(tx)
            return {path: name for path, name in _paths(tx, stack).items() if path not in current}

    restored = await store.update(find_restored) if len(store.view().nodes) == 1 else {}
    for path, name in restored.items():
        try:
            async with time_limit(_STAT_SECONDS):
                await asyncio.to_thread(stat, path)
        except FileNotFoundError as error:
            raise FailedPreconditionError(
                f"cannot roll back {name}, because {path} no longer exists: restore it, or choose"
                f" another revision from `swarmctl stack history {stack}`"
            ) from error
        except OSError:  # The program's user may still reach it.
            continue


def _paths(tx: ReadTx, stack: str) -> dict[str, str]:
    """Return the services of a stack, by the paths on the server that they need to start."""
    found: dict[str, str] = {}
    for name, service in changes.by_name(tx, stack).items():
        container = service.spec.task.container
        binds = (mount for mount in container.mounts if mount.type == api.Mount.BIND)
        paths = [mount.source for mount in binds if not mount.bind_options.createmountpoint]
        if images.is_host(container.image):
            paths += (container.dir, *container.command[:1])
        found |= {path: name for path in paths if path.startswith("/") and "{{" not in path}
    return found
