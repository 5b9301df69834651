"""Tests for mounting and releasing volumes through a CSI plugin."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.features.csi.driver import Drivers
from tests.fakes.csi_driver import CsiDriver
from tests.support.objects import builders
from workers.agent.executors.errors import TemporaryError
from workers.agent.session.assignments import VolumeChanges
from workers.agent.tasks.csi.volume_set import VolumeSet


class Node:
    """A node with the ID `here` whose agent can be restarted."""

    def __init__(self, driver: CsiDriver, path: Path) -> None:
        self.driver = driver
        self.path = path / "csi"
        self.used: set[str] = set()
        self.changes: list[str] = []
        self.secrets: dict[str, api.Secret] = {}
        self.reported: list[str] = []

    @asynccontextmanager
    async def running(self) -> AsyncIterator[VolumeSet]:
        drivers = Drivers([f"dirs={self.driver.socket}"])
        clock = SystemClock()
        async with (
            VolumeSet(drivers, self.path, clock, Random(0)) as volumes,
            asyncio.TaskGroup() as group,
        ):
            volumes.start(
                group,
                in_use=self.used.__contains__,
                on_change=self.changes.append,
                secret=self.secrets.get,
            )
            reports = group.create_task(volumes.reports.run(self._report))
            yield volumes
            reports.cancel()
            for task in list(group._tasks):
                task.cancel()

    async def _report(self, volume_ids: object) -> None:
        self.reported += volume_ids  # type: ignore[operator]

    def path_of(self, volume_id: str) -> Path:
        return self.path / "dirs/published" / volume_id


def attach(driver: CsiDriver, name: str) -> api.VolumeAssignment:
    """Create a volume and publish it to the node, as a manager would."""
    (driver.root / "volumes" / f"vol-{name}").mkdir()
    record = {"name": name, "bytes": 0, "single": True, "zones": [], "nodes": ["here"]}
    driver._save(f"vol-{name}", record)
    return api.VolumeAssignment(
        id=name,
        volume_id=f"vol-{name}",
        driver={"name": "dirs"},
        publish_context={"on": "here"},
        access_mode={"mount": {}},
    )


def make_changes(
    *changed: api.VolumeAssignment,
    removed: tuple[api.VolumeAssignment, ...] = (),
    complete: bool = False,
) -> VolumeChanges:
    return VolumeChanges(complete, {x.id: x for x in changed}, {x.id: x for x in removed})


def task_with(*names: str) -> api.Task:
    return builders.task(volumes=[{"id": name, "source": name} for name in names])


async def wait(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - the plugin provides no event to wait for
            await asyncio.sleep(0.005)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with CsiDriver(tmp_path / "storage", tmp_path / "csi.sock") as driver:
        yield Node(driver, tmp_path)


async def test_volume_is_mounted_and_released(
    node: Node,
) -> None:
    data = attach(node.driver, "data")
    async with node.running() as volumes:
        with pytest.raises(TemporaryError, match="volume data: is not published to this node yet"):
            volumes.for_task(task_with("data"))
        volumes.apply(make_changes(data))
        await wait(lambda: node.changes)
        (mounted,) = volumes.for_task(task_with("data"))
        assert (str(node.path_of("data")), False) == (mounted.path, mounted.is_block)
        (Path(mounted.path) / "file").write_text("x")
        assert "x" == (node.driver.root / "volumes/vol-data/file").read_text()
        volumes.apply(make_changes(removed=(data,)))
        await wait(lambda: node.reported)
        assert ["data"] == node.reported
        assert not node.path_of("data").exists()
        assert [] == list((node.path / "volumes").iterdir())
        assert ["NodeUnpublishVolume", "NodeUnstageVolume"] == node.driver.calls[-2:]


@pytest.mark.parametrize(
    ("options", "expected"), [({"has_controller": False}, ["dirs"]), ({"has_node": False}, [])]
)
async def test_plugin_is_reported_only_if_it_has_the_node_service(
    tmp_path: Path, options: dict[str, bool], expected: list[str]
) -> None:
    description = api.NodeDescription()
    async with (
        CsiDriver(tmp_path / "storage", tmp_path / "csi.sock", **options) as driver,
        Node(driver, tmp_path).running() as volumes,
    ):
        await volumes.describe(description)
    assert expected == [info.plugin_name for info in description.csi_info]


async def test_volume_in_use_is_not_unmounted(node: Node) -> None:
    data, other = attach(node.driver, "data"), attach(node.driver, "other")
    async with node.running() as volumes:
        volumes.apply(make_changes(data))
        await wait(lambda: node.changes)
        node.used.add("data")
        volumes.apply(make_changes(other, removed=(data,)))
        await wait(lambda: "other" in node.changes)
        assert node.path_of("data").exists()
        with pytest.raises(TemporaryError):
            volumes.for_task(task_with("data"))  # a new task does not get it
        node.used.clear()
        await wait(lambda: node.reported)
        assert not node.path_of("data").exists()


async def test_plugin_error_is_reported_and_retried(node: Node) -> None:
    data = attach(node.driver, "data")
    node.driver.set_faults(NodePublishVolume={"fails": "INTERNAL"})
    async with node.running() as volumes:
        volumes.apply(make_changes(data))
        await wait(lambda: node.changes)
        expected = "CSI plugin dirs refused NodePublishVolume: injected failure"
        with pytest.raises(TemporaryError, match=expected):
            volumes.for_task(task_with("data"))
        node.driver.set_faults()
        await wait(node.path_of("data").exists)


async def test_new_agent_unmounts_unassigned_volumes(node: Node) -> None:
    kept, dropped = attach(node.driver, "kept"), attach(node.driver, "dropped")
    async with node.running() as volumes:
        volumes.apply(make_changes(kept, dropped))
        await wait(lambda: len(node.changes) == 2)
    node.changes.clear()
    async with node.running() as volumes:
        await asyncio.sleep(0)
        assert node.path_of("dropped").exists()  # No assignments have arrived yet.
        volumes.apply(make_changes(kept, complete=True))
        await wait(lambda: node.reported and node.changes)
        assert (["dropped"], ["kept"]) == (node.reported, node.changes)
        assert node.path_of("kept").exists()
        assert not node.path_of("dropped").exists()


async def test_unknown_volume_is_reported_as_released_immediately(node: Node) -> None:
    async with node.running() as volumes:
        volumes.apply(make_changes(removed=(attach(node.driver, "data"),)))
        await wait(lambda: node.reported)
        assert [] == node.driver.calls


async def test_volume_reassigned_during_unmount_is_mounted_again(node: Node) -> None:
    data = attach(node.driver, "data")
    async with node.running() as volumes:
        volumes.apply(make_changes(data))
        await wait(lambda: node.changes)
        node.driver.set_faults(NodeUnpublishVolume={"hangs": 0.2})
        volumes.apply(make_changes(removed=(data,)))
        await wait(lambda: "NodeUnpublishVolume" in node.driver.calls)
        volumes.apply(make_changes(data))
        await wait(lambda: len(node.changes) == 2)
        assert [] == node.reported
        assert volumes.for_task(task_with("data"))


async def test_mount_waits_for_a_valid_secret(node: Node) -> None:
    data = attach(node.driver, "data")
    data.secrets.add(key="pass", secret="s1")
    async with node.running() as volumes:
        volumes.apply(make_changes(data))
        await wait(lambda: node.changes)
        with pytest.raises(TemporaryError, match="volume secret s1 not found"):
            volumes.for_task(task_with("data"))
        node.secrets["s1"] = builders.secret(spec=api.SecretSpec(data=b"\xff"))
        await wait(lambda: len(node.changes) > 1)
        with pytest.raises(TemporaryError, match="is not UTF-8 text"):
            volumes.for_task(task_with("data"))
        node.secrets["s1"] = builders.secret(spec=api.SecretSpec(data=b"1234"))
        await wait(node.path_of("data").exists)


async def test_describe_lists_only_reachable_plugins(tmp_path: Path) -> None:
    drivers = Drivers([f"dirs={tmp_path}/csi.sock", f"gone={tmp_path}/none.sock"])
    zoned = CsiDriver(tmp_path, tmp_path / "csi.sock", "host-1", zone="a", max_volumes=7)
    async with zoned, VolumeSet(drivers, tmp_path / "csi", SystemClock(), Random(0)) as volumes:
        description = api.NodeDescription()
        await volumes.describe(description)
    (info,) = description.csi_info
    assert ("dirs", "host-1", 7) == (info.plugin_name, info.node_id, info.max_volumes_per_node)
    assert {"zone": "a"} == dict(info.accessible_topology.segments)
