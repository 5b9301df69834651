"""The `NetworkHost` of a simulated host."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.common.clock import Clock
from workers.agent.networks.host import CacheFile, NetworkHost
from workers.agent.networks.ingress.listeners import ANY_ADDRESS, Listener
from workers.agent.networks.ingress.plan import Attachment, Backend, Conflicts, Peer, Plan, PortKey
from workers.agent.networks.ingress.virtual_ips import VirtualIP
from workers.simulation.engine import Engine
from workers.simulation.fakes.kernel import SimulatedKernel, SimulatedTable

_PROBE_SECONDS: Final = 0.6  # the real probes need three rounds for a verdict


class Absent:
    """A component that is not simulated, such as the packet filter. It accepts every request."""

    warning = ""

    def update(self, *_: object) -> None:
        """Do nothing."""

    async def apply(self, *_: object) -> None:
        """Do nothing."""

    run = watch = describe = set_needed = apply


ABSENT: Final[Any] = Absent()


class MemoryFile(CacheFile):
    """A cache file. Like the real one, it is written in the shared thread pool."""

    def __init__(self, path: Path, on_change: Callable[[], None]) -> None:
        self.path = path
        self.data: bytes | None = None
        self._on_change = on_change

    def exists(self) -> bool:
        return self.data is not None

    def load(self) -> bytes:
        if self.data is None:
            raise FileNotFoundError(self.path)
        return self.data

    async def save(self, data: bytes) -> None:
        await asyncio.to_thread(setattr, self, "data", data)
        self._on_change()


class SimulatedNetworkHost(NetworkHost):
    """Keeps rules and files in memory. Connections are not simulated, only their routes."""

    kernel: SimulatedKernel

    def __init__(
        self, kernel: SimulatedKernel, engine: Engine, can_reach: Callable[[str], bool]
    ) -> None:
        """`can_reach` receives the address of another host."""
        self.kernel = kernel
        self.connection_keeper = ABSENT
        self.on_change: Callable[[], None] = lambda: None
        """Called after a table or a file has changed."""
        self.engine = engine
        self._can_reach = can_reach
        self._files: dict[Path, MemoryFile] = {}

    def file(self, path: Path, *, waits: bool = True) -> MemoryFile:
        return self._files.setdefault(path, MemoryFile(path, self._notify))

    def table(self, name: str, family: str = "ip") -> SimulatedTable:
        return SimulatedTable(name, self.kernel, self._notify)

    async def serve_dns(self, *_: Any, **__: Any) -> None:
        await asyncio.Event().wait()

    def _notify(self) -> None:
        self.on_change()

    def _absent(self, *_: Any, **__: Any) -> Any:
        return ABSENT

    ipv6_proxy = packet_filter = bound_ports = docker_firewall = _absent

    def watch_links(
        self, on_change: Callable[[], None], groups: int = 0
    ) -> AbstractContextManager[None]:
        return nullcontext()

    async def read_addresses(self) -> dict[str, list[str]]:
        await self.kernel.run_command()
        return self.kernel.addresses()

    async def set_mesh_routes(self, plan: Plan | None) -> None:
        await self.kernel.run_command()

    async def set_virtual_ips(self, vips: Collection[VirtualIP]) -> None:
        await self.kernel.run_command()

    async def enable_hairpin(self) -> None:
        await self.kernel.run_command()

    async def probe_peers(
        self,
        attachment: Attachment,
        get_peers: Callable[[], Collection[Peer]],
        on_change: Callable[[frozenset[str]], None],
        on_lost: Callable[[], None],
        clock: Clock,
    ) -> None:
        reported = None
        while True:
            await clock.sleep(_PROBE_SECONDS)
            if attachment.device not in self.kernel.devices:
                on_lost()
            silent = frozenset(
                peer.address for peer in get_peers() if not self._can_reach(peer.host)
            )
            if silent != reported:
                on_change(reported := silent)

    def protects_time_wait(self) -> bool:
        return False

    async def delete_stale_flows(
        self, removed: Collection[Backend], opened_udp_ports: Collection[int]
    ) -> None:
        if removed:
            await self.kernel.run_command()

    async def delete_misdirected_flows(self, vips: Collection[VirtualIP]) -> None:
        await self.kernel.run_command()

    async def has_open_flows(self, addresses: Collection[str]) -> bool:
        return False

    async def list_connections(self, addresses: Collection[str]) -> list[int]:
        return []

    async def free_expired_flows(self) -> None:
        """Do nothing."""

    async def has_pending_connections(self, address: str, pid: int) -> bool:
        process = self.engine.find(pid)
        return process is not None and process.is_hung

    def listening_ports(self, pid: int) -> frozenset[int] | None:
        process = self.engine.find(pid)
        return frozenset({process.port}) if process else None

    async def task_listeners(self, task: api.Task) -> list[Listener] | None:
        process = await asyncio.to_thread(self.engine.find, task.status.container.pid)
        return [Listener("tcp", ANY_ADDRESS, process.port, "")] if process else None

    def is_held(self, listener: Listener) -> bool:
        return True

    async def find_conflicts(
        self, published: Mapping[PortKey, str], tasks: Sequence[tuple[api.Task, int]]
    ) -> Conflicts:
        return Conflicts()
