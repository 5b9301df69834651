"""Track open calls, to cancel them as soon as their node or user loses access."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Final

from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.authorize import CallContext

_USERS: Final = "users"  # takes the place of a node ID


class OpenCalls:
    """The tasks of all calls that were authenticated with a node certificate or an account."""

    def __init__(self) -> None:
        self._by_node: dict[str, dict[asyncio.Task[object], CallContext]] = {}
        self._revoked: set[asyncio.Task[object]] = set()

    def check(self, node_id: str) -> None:
        """Cancel the node's calls that are no longer authorized, including idle ones."""
        for task, context in list(self._by_node.get(node_id, {}).items()):
            if task not in self._revoked and not _is_authorized(context):
                self._revoked.add(task)
                task.cancel()

    def check_all(self) -> None:
        """Check the calls of every node and user."""
        for node_id in list(self._by_node):
            self.check(node_id)

    @contextlib.contextmanager
    def track(self, context: CallContext) -> Iterator[None]:
        """Track a call during the block. Raises like `context.check` if access is revoked."""
        caller = context.caller
        node_ids = set() if caller.local else {caller.node_id, caller.forwarded_by} - {""}
        if caller.account is not None:
            node_ids.add(_USERS)
        if not node_ids:
            yield
            return
        task = asyncio.current_task()
        assert task is not None
        for node_id in node_ids:
            self._by_node.setdefault(node_id, {})[task] = context
        try:
            yield
        except asyncio.CancelledError:
            if task not in self._revoked:
                raise
            task.uncancel()  # cancelled by `check`, so report the reason to the caller
            context.check()
            raise UnavailableError("the node's role changed during the call: try again") from None
        except Exception:
            context.check()  # a role change may have caused the failure
            raise
        finally:
            self._revoked.discard(task)
            for node_id in node_ids:
                self._remove(node_id, task)

    def _remove(self, node_id: str, task: asyncio.Task[object]) -> None:
        del self._by_node[node_id][task]
        if not self._by_node[node_id]:
            del self._by_node[node_id]


def _is_authorized(context: CallContext) -> bool:
    try:
        context.check()
    except SwarmError:
        return False
    return True
