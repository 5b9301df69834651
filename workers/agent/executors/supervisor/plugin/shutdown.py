"""The order in which supervisord shuts down: first the node, then any tasks that remain.

The node stops its tasks itself, because only it can notify the manager, drain connections and
follow dependencies. Runs inside supervisord.
"""

from collections.abc import Callable
from typing import Any, Final

from supervisor.states import RUNNING_STATES

from swarmd.ipc.shutdown import request_shutdown

_NODE_PROGRAM: Final = "swarmd"


def stop_node_first(supervisord: Any, stop_tasks: Callable[[], None]) -> None:
    """Shut down the node if this supervisord runs one, and call `stop_tasks` once it has exited."""
    for group in supervisord.process_groups.values():
        node = group.processes.get(_NODE_PROGRAM)
        if node is not None and node.pid:
            if node.state in RUNNING_STATES and not request_shutdown(node.pid):
                node.stop()
            supervisord.stop_groups.append(_NodeBarrier(node, stop_tasks))
            return
    stop_tasks()


class _NodeBarrier:
    """An entry in supervisord's stack of groups to stop that blocks it until the node exits.

    The node's `stopwaitsecs` does not apply meanwhile, so tasks get their full grace periods.
    """

    def __init__(self, node: Any, on_exit: Callable[[], None]) -> None:
        self._node = node
        self._on_exit = on_exit

    def stop_all(self) -> None:
        """Do nothing: the node has already been signalled."""

    def get_unstopped_processes(self) -> list[Any]:
        if self._node.pid:
            return [self._node]
        self._on_exit()
        return []
