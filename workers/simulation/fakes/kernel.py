"""The network devices and nftables tables of a simulated host, which outlast its agent."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Network
from random import Random
from typing import Any, NoReturn

from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes
from swarmd.system.commands import CommandError
from workers.agent.networks.overlay.kernel import Kernel
from workers.agent.networks.overlay.observed import Device, HostState
from workers.common.nftables.rules import ManagedTable
from workers.common.nftables.tables import Table
from workers.simulation.fakes.impairment import Impairment


class SimulatedKernel(Kernel):
    """Interprets the `ip` and `bridge` commands of the overlay driver."""

    def __init__(self, address: str, rng: Random) -> None:
        super().__init__()
        self.impairment = Impairment(rng)
        self.flushes = Changes()
        self._uplink = Device("eth0", mtu=1500, is_up=True, addresses=[f"{address}/16"])
        self.reboot()

    def reboot(self) -> None:
        self.devices = {self._uplink.name: self._uplink}
        self.tables: dict[str, Table] = {}
        self._peers: dict[str, frozenset[str]] = {}

    def flush_rules(self) -> None:
        """Delete all tables, as the reload of a firewall does."""
        self.tables.clear()
        self.flushes.notify()

    def addresses(self) -> dict[str, list[str]]:
        return {name: device.ip_addresses for name, device in self.devices.items()}

    async def run_command(self) -> None:
        """Wait as long as a command takes. Raises CommandError."""
        await self.impairment.delay()
        if self.impairment.should_fail():
            raise CommandError("Cannot allocate memory")

    def lock(self) -> str:
        return ""

    def announce(self, bridge: str, mac: str, address: str) -> None:
        """Do nothing, because no neighbour caches addresses."""

    async def announce_all(self, bridge: str, mac: str, addresses: Sequence[str]) -> None:
        """Do nothing, like `announce`."""

    async def prefer_subnets(self, subnets: Iterable[IPv4Network]) -> None:
        """Do nothing, because no other program has routes."""

    async def check_support(self) -> str:
        return ""

    async def inspect(self) -> HostState:
        await self.run_command()
        return await asyncio.to_thread(lambda: HostState(dict(self.devices), dict(self._peers)))

    async def change_links(self, lines: Sequence[str]) -> None:
        if lines:
            await self.run_command()
        for line in lines:
            self._change_link(line.split())

    async def change_peers(self, lines: Sequence[str]) -> None:
        if lines:
            await self.run_command()
        for _, action, _, _, name, _, peer in map(str.split, lines):
            peers = self._peers.get(name, frozenset())
            self._peers[name] = peers | {peer} if action == "append" else peers - {peer}

    def _change_link(self, words: list[str]) -> None:
        match words:
            case ["link", "add", "name", name, "type", "bridge"]:
                self.devices[name] = Device(name, "bridge")
            case ["link", "add", "name", name, "type", "vxlan", "id", number, "dstport", port]:
                self.devices[name] = Device(name, "vxlan", vxlan=(int(number), int(port)))
            case ["link", "del", "dev", name]:
                del self.devices[name]
                self._peers.pop(name, None)
            case ["link", "set", "dev", name, "up"]:
                self._set(name, is_up=True)
            case ["link", "set", "dev", name, "mtu", mtu]:
                self._set(name, mtu=int(mtu))
            case ["link", "set", "dev", name, key, value]:
                self._set(name, **{"mac" if key == "address" else key: value})
            case ["address", action, address, "dev", name]:
                others = [other for other in self.devices[name].addresses if other != address]
                self._set(name, addresses=[*others, address] if action == "add" else others)
            case _:
                raise NotImplementedError(f"ip {' '.join(words)} is not simulated")

    def _set(self, device: str, **changes: Any) -> None:
        self.devices[device] = replace(self.devices[device], **changes)


class SimulatedTable(ManagedTable):
    """One table in a simulated kernel."""

    def __init__(self, name: str, kernel: SimulatedKernel, on_change: Callable[[], None]) -> None:
        super().__init__(name)
        self._kernel = kernel
        self._on_change = on_change

    async def apply(self, desired: Table | None) -> None:
        if desired != self._kernel.tables.get(self._name):
            await self._kernel.run_command()
            self._kernel.tables.pop(self._name, None)
            if desired is not None:
                self._kernel.tables[self._name] = desired
            self._on_change()

    async def watch(self, on_modified: Callable[[], None], clock: Clock) -> NoReturn:
        while True:
            await self._kernel.flushes.next.wait()
            on_modified()
