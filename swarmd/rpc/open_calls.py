"""The calls under way of each node, so that what it may not do any more ends at once."""

import asyncio
import contextlib
from collections.abc import Iterator

from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.authorize import CallContext


class OpenCalls:
    """Knows the task of each call that a node's certificate let in."""

    def __init__(self) -> None:
        self._of: dict[str, dict[asyncio.Task[object], CallContext]] = {}
        self._ended: set[asyncio.Task[object]] = set()

    def check(self, node_id: str) -> None:
        """That node is another than it was: end what it may not have open now, silent or not."""
        for task, context in list(self._of.get(node_id, {}).items()):
            if task not in self._ended and not _may_go_on(context):
                self._ended.add(task)
                task.cancel()

    def check_all(self) -> None:
        """Any of them may be."""
        for node_id in list(self._of):
            self.check(node_id)

    @contextlib.contextmanager
    def track(self, context: CallContext) -> Iterator[None]:
        """For as long as the call lasts; raises what `context.check` does once it may not go on."""
        caller = context.caller
        names = {caller.node_id, caller.forwarded_by} - {""}
        if caller.local or not names:
            yield
            return
        task = asyncio.current_task()
        assert task is not None
        for name in names:
            self._of.setdefault(name, {})[task] = context
        try:
            yield
        except asyncio.CancelledError:
            if task not in self._ended:
                raise
            task.uncancel()  # ours: the caller is to hear why
            context.check()
            raise UnavailableError("the node's role changed meanwhile: try again") from None
        except Exception:
            context.check()  # what failed may have failed for that
            raise
        finally:
            self._ended.discard(task)
            for name in names:
                self._forget(name, task)

    def _forget(self, name: str, task: asyncio.Task[object]) -> None:
        del self._of[name][task]
        if not self._of[name]:
            del self._of[name]


def _may_go_on(context: CallContext) -> bool:
    try:
        context.check()
    except SwarmError:
        return False
    return True
