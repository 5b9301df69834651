"""The interface between a task's life cycle and the routing of its traffic."""

from collections.abc import Callable

from swarmd import api


class TrafficRouter:
    """Hooks for the component that routes traffic to local tasks. The defaults do nothing."""

    async def prepare(self, task: api.Task) -> None:
        """Return when a task that is about to start can reach other services."""

    async def wait_listening(self, task: api.Task) -> str:  # noqa: ARG002
        """Wait until a started task can take over from its predecessor, or return why it cannot."""
        return ""

    def forwards_to(self, task: api.Task) -> bool:  # noqa: ARG002
        """Return whether this router has to open a published port for the task."""
        return False

    async def wait_forwarding(self, task: api.Task) -> None:
        """Return when a published port forwards to such a task."""

    async def watch_ports(
        self,
        task: api.Task,  # noqa: ARG002
        report: Callable[[str], None],  # noqa: ARG002
        observe: Callable[[api.TaskStatus], None],  # noqa: ARG002
    ) -> str:
        """Report why clients cannot reach a running task's ports, or "", until cancelled.

        `observe` receives the ports that it has opened. Return an error if the task has to stop.
        """
        return ""

    async def drain(self, task: api.Task) -> str:  # noqa: ARG002
        """Wait until a task with a stop reason may be signalled, and describe any open requests."""
        return ""

    def refresh(self) -> None:
        """Update the routes after the status of a task has changed."""
