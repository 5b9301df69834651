"""gRPC connections to CSI plugins, opened on first use and reopened after a failure."""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import grpc
from grpc import aio

from swarmd.api.protos import csi_pb2 as csi
from swarmd.api.protos.csi_pb2_grpc import ControllerStub, IdentityStub, NodeStub
from swarmd.errors import Status, SwarmError, UnavailableError
from swarmd.rpc.errors import from_rpc_error, unavailable_if_closed
from swarmd.system.escaping import grpc_target

RPC_TIMEOUT_SECONDS: Final = 15.0
_CONTROLLER: Final = csi.PluginCapability.Service.CONTROLLER_SERVICE
_TOPOLOGY: Final = csi.PluginCapability.Service.VOLUME_ACCESSIBILITY_CONSTRAINTS
_CREATES: Final = csi.ControllerServiceCapability.RPC.CREATE_DELETE_VOLUME
_PUBLISHES: Final = csi.ControllerServiceCapability.RPC.PUBLISH_UNPUBLISH_VOLUME
_STAGES: Final = csi.NodeServiceCapability.RPC.STAGE_UNSTAGE_VOLUME
_OPTIONS: Final = [
    ("grpc.use_local_subchannel_pool", 1),  # closing the channel closes its connection
    ("grpc.enable_retries", 0),
]


class DriverError(SwarmError):
    """A plugin rejected a call or timed out. The message names the plugin and the method."""

    def __init__(self, message: str, status: Status) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True, slots=True)
class ControllerCapabilities:
    """The operations that a plugin's Controller service supports. Others are never called."""

    can_create: bool = False
    can_publish: bool = False
    has_topology: bool = False


class Driver:
    """A client for one plugin. Failed calls raise DriverError or UnavailableError."""

    def __init__(self, name: str, socket: Path) -> None:
        self.name = name
        self._socket = socket
        self._unavailable = f"CSI plugin {name} is unavailable at {socket}"
        self._channel: aio.Channel | None = None
        self._capabilities: ControllerCapabilities | None = None
        self._supports_staging: bool | None = None

    async def call_controller(self, method: str, request: Any) -> Any:
        """Call a method of the Controller service."""
        return await self._call(ControllerStub, method, request, RPC_TIMEOUT_SECONDS)

    async def call_node(
        self, method: str, request: Any, timeout_seconds: float = RPC_TIMEOUT_SECONDS
    ) -> Any:
        """Call a method of the Node service."""
        return await self._call(NodeStub, method, request, timeout_seconds)

    async def get_capabilities(self) -> ControllerCapabilities:
        """Return the controller capabilities, which are cached for each connection."""
        if self._capabilities is None:
            await self._probe()
            self._capabilities = await self._fetch_capabilities()
        return self._capabilities

    async def supports_staging(self) -> bool:
        """Return whether volumes must be staged before they are published."""
        if self._supports_staging is None:
            await self._probe()
            response = await self.call_node("NodeGetCapabilities", csi.NodeGetCapabilitiesRequest())
            self._supports_staging = _STAGES in {
                capability.rpc.type for capability in response.capabilities
            }
        return self._supports_staging

    async def close(self) -> None:
        """Close the connection and clear the cached capabilities."""
        channel, self._channel = self._channel, None
        self._capabilities = self._supports_staging = None
        if channel is not None:
            await channel.close(None)

    async def _probe(self) -> None:
        response = await self._call(IdentityStub, "Probe", csi.ProbeRequest(), RPC_TIMEOUT_SECONDS)
        if response.HasField("ready") and not response.ready.value:
            raise UnavailableError(f"CSI plugin {self.name} is not ready yet")

    async def _fetch_capabilities(self) -> ControllerCapabilities:
        request = csi.GetPluginCapabilitiesRequest()
        response = await self._call(
            IdentityStub, "GetPluginCapabilities", request, RPC_TIMEOUT_SECONDS
        )
        services = {capability.service.type for capability in response.capabilities}
        calls: Iterable[int] = ()
        if _CONTROLLER in services:
            response = await self.call_controller(
                "ControllerGetCapabilities", csi.ControllerGetCapabilitiesRequest()
            )
            calls = {capability.rpc.type for capability in response.capabilities}
        return ControllerCapabilities(_CREATES in calls, _PUBLISHES in calls, _TOPOLOGY in services)

    async def _call(self, stub: Any, method: str, request: Any, timeout_seconds: float) -> Any:
        if self._channel is None:
            self._channel = aio.insecure_channel(grpc_target(self._socket), options=_OPTIONS)
        channel = self._channel
        try:
            with unavailable_if_closed(f"{self._unavailable}: the connection was closed"):
                return await getattr(stub(channel), method)(request, timeout=timeout_seconds)
        except aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE and channel is self._channel:
                await self.close()  # reconnect on the next call, bypassing gRPC's backoff
            raise self._convert_error(error, method, timeout_seconds) from error

    def _convert_error(
        self, error: aio.AioRpcError, method: str, timeout_seconds: float
    ) -> SwarmError:
        plugin = f"CSI plugin {self.name}"
        if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            message = f"{plugin} did not respond to {method} within {timeout_seconds:g} s"
            return DriverError(message, Status.DEADLINE_EXCEEDED)
        failure = from_rpc_error(error)
        if failure.status is Status.UNAVAILABLE:
            return UnavailableError(f"{self._unavailable}: {failure}")
        return DriverError(f"{plugin} refused {method}: {failure}", failure.status)


class Drivers:
    """The plugins on this host, parsed from --csi-plugin values of the form NAME=SOCKET."""

    def __init__(self, specs: Iterable[str]) -> None:
        pairs = (spec.partition("=")[::2] for spec in specs)
        self._drivers = {name: Driver(name, Path(path)) for name, path in pairs}

    def __iter__(self) -> Any:
        return iter(self._drivers.values())

    def get(self, name: str) -> Driver:
        """Return the named plugin, or raise UnavailableError if it is not configured."""
        if name not in self._drivers:
            known = ", ".join(self._drivers) or "none"
            raise UnavailableError(
                f"no CSI plugin {name} on this host: start swarmd with --csi-plugin"
                f" {name}=/path/to/plugin.sock (known: {known})"
            )
        return self._drivers[name]

    async def close(self) -> None:
        for driver in self._drivers.values():
            await driver.close()
