"""An operator who deploys and moves services with data, wipes disks and restores backups."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.data_pb2 import DataMove, MoveDataRequest, RemoveDataRequest
from swarmd.common import ids
from swarmd.common.concurrency import wait_any
from swarmd.errors import SwarmError
from swarmd.rules.settings import options
from swarmd.store.backend import Snapshot
from swarmd.store.takeover import take_over
from workers.manager.common.placement import data_records
from workers.simulation.data_checks import DataChecks
from workers.simulation.host import Host
from workers.simulation.leader import SimulatedManager
from workers.simulation.network import Network
from workers.simulation.user import User

_SERVICE: Final = "db"
_REPLICA: Final = f"{_SERVICE}.1"
_PAUSES: Final = (0.01, 0.5, 2.0, 2.1, 4.0, 8.0)


@dataclass
class DataOperator:
    """Sends one request at a time, but does not wait for a move to end."""

    hosts: dict[str, Host]
    manager: SimulatedManager
    network: Network
    user: User
    checks: DataChecks
    rng: Random
    trace: Callable[[str], None]
    _backups: list[Snapshot] = field(default_factory=list)
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def act(self) -> None:
        """Perform one random action, and pause."""
        for host in self.hosts.values():
            host.uses_data.set()
        async with self._lock:
            self.checks.track()
            actions = [self._move] * 5 + [self._delete, self._edit] * 2
            actions += [self._remove, self._rejoin, self._override, self._wipe]
            actions += [self._share, self._choose_newest, self._restore]
            disk = self.manager.disk
            self._backups.append(Snapshot(disk.version, list(disk.rows.values())))
            if self._service() is None:
                actions += [self._create] * 60
            await self.rng.choice(actions)()
        await asyncio.sleep(self.rng.choice(_PAUSES))

    def _service(self) -> api.Service | None:
        store = self.manager.store
        return data_records.find_service(store.view(), _REPLICA) if store else None

    def _choose_host(self) -> Host:
        return self.rng.choice(list(self.hosts.values()))

    async def _share(self) -> None:
        await self._create("worker")

    async def _create(self, name: str = _SERVICE) -> None:
        spec = api.ServiceSpec(annotations=api.Annotations(name=name))
        spec.replicated.replicas = 1
        if name != _SERVICE or self.rng.choice((True, False, False)):
            options.set_option(spec, options.OPTIONS["data_name"], _SERVICE)
            spec.replicated.replicas = self.rng.choice((1, 2))
        spec.task.container.MergeFrom(api.ContainerSpec(image="host", args=["serve"]))
        if self.rng.choice((True, False)):
            spec.task.container.healthcheck.test[:] = ["CMD", "/bin/check"]
            spec.task.container.healthcheck.interval.seconds = 3
            spec.task.container.healthcheck.timeout.seconds = 1
        options.set_option(spec, options.OPTIONS["data_directory"], "true")
        if self.rng.choice((True, False, False)):
            options.set_option(spec, options.OPTIONS["node_loss"], "at-most-one")
        self.trace(f"operator: creates {name}")
        await self.user.create(spec)

    async def _remove(self) -> None:
        if service := self._service():
            await self.user.remove(service)

    async def _edit(self) -> None:
        def release(spec: api.ServiceSpec) -> None:
            spec.task.force_update += 1

        if service := self._service():
            await self.user.edit(service.id, self.rng.choice((release, self.user.amend)))

    async def _move(self, mode: DataMove.Mode.ValueType = DataMove.COPY) -> None:
        """Start a move, or cancel one if the chosen host is its source."""
        host = self._choose_host()
        self.trace(f"operator: moves {_REPLICA} to {host.name} ({DataMove.Mode.Name(mode)})")
        request = MoveDataRequest(
            replica=_REPLICA, node_id=host.node_id, mode=mode, allow_stale=True
        )
        await self._request("MoveData", request)

    async def _override(self) -> None:
        with self.checks.overriding(_REPLICA):
            await self._move(self.rng.choice((DataMove.NO_COPY, DataMove.EMPTY)))

    async def _choose_newest(self) -> None:
        """End a wait as its message advises. This gives nothing up, so it exempts no start."""
        store = self.manager.store
        found = data_records.tasks_of(store.view(), _REPLICA) if store else ()
        advised = {t.status.err for t in filter(tasks.is_wanted, found)}
        for host in self.checks.newest(_REPLICA):
            if any(f"the newest copy is on {host.name};" in text for text in advised):
                self.trace(f"operator: chooses the newest copy, on {host.name}")
                request = MoveDataRequest(
                    replica=_REPLICA, node_id=host.node_id, mode=DataMove.NO_COPY
                )
                await self._request("MoveData", request)

    async def _wipe(self) -> None:
        if holders := [h for h in self.checks.holders(_REPLICA) if h.node_id in self.hosts]:
            host = self.rng.choice(holders)
            self.trace(f"fault: {host.name} boots with a wiped disk")
            host.lose_power()
            self.checks.wipe(_REPLICA, host, self.rng)
            host.start()

    async def _restore(self) -> None:
        disk, backup = self.manager.disk, self.rng.choice(self._backups)
        self.trace(f"operator: restores the backup of version {backup.version}")
        self.checks.note_restore()
        self.manager.crash()
        restored = take_over(backup, "manager", self.manager.clock.now(), "the backup").store
        # The simulated manager has no node.
        disk.rows = {(row.kind, row.id): row for row in restored.rows if row.id != "manager"}
        disk.version = restored.version
        self.manager.start()

    async def _delete(self) -> None:
        if holders := self.checks.holders(_REPLICA):
            host = self.rng.choice(holders)
            self.trace(f"operator: deletes {_REPLICA} on {host.name}")
            request = RemoveDataRequest(replica=_REPLICA, node=host.node_id)
            with self.checks.deleting(_REPLICA, host):
                await self._request("RemoveData", request)

    async def _rejoin(self) -> None:
        host = self._choose_host()
        if not await self.user.remove_node(host.node_id) or not self.hosts.pop(host.node_id, None):
            return
        node = api.Node(id=ids.new_id(self.rng), description=host.description)
        node.spec.membership = api.NodeSpec.Membership.ACCEPTED
        self.trace(f"operator: {host.name} leaves, and joins as {node.id[:6]}")
        host.reinstall(node.id)
        self.hosts[node.id] = host
        await asyncio.sleep(self.rng.choice(_PAUSES))
        if (store := self.manager.store) is not None:
            with contextlib.suppress(SwarmError):
                await store.update(lambda tx: tx.nodes.create(node))
        if node.id in self.hosts:
            host.start()

    async def _request(self, method: str, request: Any) -> None:
        """Call a handler, which ends if the manager crashes."""
        if (server := self.network.server) is None:
            return
        (call,) = await wait_any([server.spawn(server.find_handler(method)(request, None))])
        try:
            if not call.cancelled():
                call.result()
        except SwarmError as error:
            self.trace(f"operator: request failed: {error}")
