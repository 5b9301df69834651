"""The controller of a standalone container's attachment to an overlay network.

The Engine API requests the attachment task, waits until it runs, and connects the container with
the task's address. The task completes, which releases the address, once the container is removed
or disconnected. A stopped container keeps its address, so the engine can restart it on its own.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.state import engine_bridges
from swarmd.state.dns_scope import dns_client_for
from workers.agent.executors import Dependencies
from workers.agent.executors.docker.controller import ControllerContext
from workers.agent.executors.errors import ExecutorError, RejectedError, TemporaryError

_POLL_SECONDS: Final = 1.0
_UNUSED_TIMEOUT: Final = 1000.0  # longer than the Engine API waits for a container's creation


class AttachmentController:
    """The `Controller` implementation for a network attachment."""

    def __init__(
        self,
        task: api.Task,
        dependencies: Dependencies,
        directory: Path,
        context: ControllerContext,
    ) -> None:
        dns_client = dns_client_for(task)
        if dns_client is None:
            raise RejectedError("network attachments: this node supports only swarmd's overlays")
        self._dns_client = dns_client
        self._networks = dependencies.networks
        self._directory = directory
        self._context = context
        self._bridge = engine_bridges.bridge_name(task.networks[0].network)
        self._address = engine_bridges.attachment_address(task)
        self._reservation = contextlib.ExitStack()

    async def update(self, task: api.Task) -> None:
        """Do nothing; an attachment never changes."""

    async def prepare(self) -> None:
        self._reservation.enter_context(self._context.networks.reserve(self._networks))
        for network in self._networks:
            await self._context.networks.ensure(network)
        with contextlib.suppress(OSError):  # DNS then identifies the container by its network.
            await asyncio.to_thread(self._register_dns_client)

    def _register_dns_client(self) -> None:
        """Register the address. Keep the scope that the Engine API stored for the container."""
        clients = self._context.dns_clients
        is_connected = engine_bridges.read_container(self._directory)
        stored = clients.find(self._address) if is_connected else None
        clients.register(self._directory, stored or self._dns_client, [self._address])

    async def start(self) -> None:
        """Do nothing; the client starts the container."""

    async def wait(self) -> None:
        """Wait until the container no longer has the address, or has failed to appear."""
        clock = self._context.clock
        deadline = clock.monotonic() + _UNUSED_TIMEOUT
        while True:
            is_due = engine_bridges.read_container(self._directory) or clock.monotonic() > deadline
            if is_due and not await self._find_containers():
                return
            await clock.sleep(_POLL_SECONDS)

    async def shutdown(self) -> None:
        """Disconnect the container, because the manager may give its address to another task."""
        container = engine_bridges.read_container(self._directory)
        if container in await self._find_containers():
            await self._context.engine.call(
                lambda client: client.disconnect_container_from_network(
                    container, self._bridge, force=True
                )
            )

    async def terminate(self) -> None:
        await self.shutdown()

    async def reset(self) -> None:
        """Do nothing; an attachment has no run to discard."""

    async def remove(self) -> None:
        await self.close()
        await asyncio.wrap_future(self._context.dirs.remove(self._directory.name))
        await self._context.networks.prune()

    async def close(self) -> None:
        self._reservation.close()

    async def container_status(self) -> api.ContainerStatus:
        return api.ContainerStatus()

    def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:  # noqa: ARG002
        raise ExecutorError("a network attachment has no logs: use docker logs on its node")

    async def _find_containers(self) -> list[str]:
        """Return the IDs of the running or stopped containers that have the address."""
        try:
            containers = await self._context.engine.call(
                lambda client: client.containers(all=True, filters={"network": [self._bridge]})
            )
        except ExecutorError as error:  # Failing would release an address that may be in use.
            raise TemporaryError(str(error)) from error
        return [
            container["Id"]
            for container in containers
            if engine_bridges.configured_address(container, self._bridge) == self._address
        ]
