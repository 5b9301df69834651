"""A test cluster with a store, a volume manager and a real CSI plugin."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.features.csi.driver import Drivers
from swarmd.store import MemoryBackend, Store
from tests.fakes.csi_driver import CsiDriver
from tests.support.objects import builders, store_helpers
from workers.manager.features.csi.volume_manager import VolumeManager

State = api.VolumePublishStatus.State
Scope = api.VolumeAccessMode.Scope
Sharing = api.VolumeAccessMode.Sharing
RUNNING = api.TaskState.RUNNING


def volume(name: str = "data", **fields: Any) -> api.Volume:
    """Build a volume for the `dirs` plugin, by default for one task on one node."""
    mode = {"scope": Scope.SINGLE_NODE, "sharing": Sharing.NONE, "mount": {}}
    spec = {"driver": {"name": "dirs"}, "access_mode": mode, **fields}
    result = builders.volume(name)
    result.spec.MergeFrom(api.VolumeSpec(**spec))
    return result


def node(name: str = "n1") -> api.Node:
    """Build a node that reports the plugin, with the CSI node ID csi-NAME."""
    result = builders.node(name)
    result.id = name
    result.description.csi_info.add(plugin_name="dirs", node_id=f"csi-{name}")
    return result


def task(source: api.Volume, on: str = "n1", state: int = RUNNING) -> api.Task:
    """Build a task that uses the volume."""
    mount = {"type": api.Mount.Type.CLUSTER, "source": source.spec.annotations.name, "target": "/d"}
    spec = api.TaskSpec(container=builders.container(mounts=[mount]))
    result = builders.task(state=state, node_id=on, spec=spec)
    result.volumes.add(id=source.id, source=source.spec.annotations.name, target="/d")
    return result


class Cluster:
    """Helpers that inspect and modify the store and the plugin."""

    def __init__(self, store: Store, driver: CsiDriver) -> None:
        self.store = store
        self.driver = driver

    def volume(self, volume: api.Volume) -> api.Volume | None:
        return self.store.view().volumes.get(volume.id)

    def states(self, volume: api.Volume) -> dict[str, int]:
        """Return the volume's publish states by node ID."""
        current = self.volume(volume)
        return (
            {}
            if current is None
            else {status.node_id: status.state for status in current.publish_status}
        )

    def message(self, volume: api.Volume) -> str:
        current = self.volume(volume)
        assert current is not None
        return current.publish_status[0].message

    def failure(self, volume: api.Volume) -> str:
        current = self.volume(volume)
        assert current is not None
        return "".join(index.val for index in current.spec.annotations.indices)

    def attached(self, name: str = "data") -> list[str]:
        """Return the CSI node IDs that the volume is attached to."""
        current = self.driver.volumes.get(f"vol-{name}", {})
        return list(current.get("nodes", ()))

    async def add(self, *objects: Any) -> None:
        await store_helpers.add(self.store, *objects)

    async def edit(self, obj: Any, change: Callable[[Any], object]) -> None:
        await store_helpers.edit(self.store, obj, change)

    async def complete(self, task: api.Task) -> None:
        await self.edit(task, lambda copy: setattr(copy.status, "state", api.TaskState.COMPLETE))

    async def remove(self, obj: Any) -> None:
        await self.store.update(lambda tx: store_helpers.table(tx, obj).delete(obj.id))

    async def report_unpublished(self, volume: api.Volume, node_id: str = "n1") -> None:
        """Update the volume as the dispatcher does when a node has unpublished it."""

        def change(copy: api.Volume) -> None:
            for status in copy.publish_status:
                if status.node_id == node_id:
                    status.state = State.PENDING_UNPUBLISH

        await self.edit(volume, change)

    async def wait(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(60):
            while not condition():  # noqa: ASYNC110 - the plugin has no event to wait for
                await asyncio.sleep(0.005)

    async def wait_states(self, volume: api.Volume, **states: int) -> None:
        await self.wait(lambda: self.states(volume) == states)

    async def wait_deleted(self, volume: api.Volume) -> None:
        await self.wait(lambda: self.volume(volume) is None)

    async def wait_created(self, volume: api.Volume) -> None:
        def is_created() -> bool:
            current = self.volume(volume)
            return current is not None and current.HasField("volume_info")

        await self.wait(is_created)

    @asynccontextmanager
    async def leading(self, linger_seconds: float = 0.1) -> AsyncIterator[None]:
        """Run a volume manager, and cancel it when the block exits."""
        drivers = Drivers([f"dirs={self.driver.socket}"])
        manager = VolumeManager(
            self.store, drivers, SystemClock(), Random(0), linger_seconds=linger_seconds
        )
        running = asyncio.create_task(manager.run())
        try:
            yield
        finally:
            running.cancel()
            await asyncio.wait([running])


@asynccontextmanager
async def cluster(path: Path, **options: Any) -> AsyncIterator[Cluster]:
    """Provide a cluster with a running plugin but no leader."""
    async with (
        Store(MemoryBackend(), SystemClock()) as store,
        CsiDriver(path, path / "csi.sock", **options) as driver,
    ):
        yield Cluster(store, driver)
