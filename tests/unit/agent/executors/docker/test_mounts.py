"""Tests for converting mounts to the Engine API format."""

from typing import Any

import pytest

from swarmd import api
from workers.agent.executors import MountedVolume
from workers.agent.executors.docker import mounts
from workers.agent.executors.errors import RejectedError

BIND, VOLUME, TMPFS = api.Mount.BIND, api.Mount.VOLUME, api.Mount.TMPFS
Propagation = api.Mount.BindOptions


def convert(**fields: Any) -> dict[str, Any]:
    return mounts.mounts(api.ContainerSpec(mounts=[fields]))[0][0]


def test_bind_options() -> None:
    options = {
        "propagation": Propagation.RSLAVE,
        "nonrecursive": True,
        "createmountpoint": True,
        "readonlynonrecursive": True,
        "readonlyforcerecursive": True,
    }
    config = convert(type=BIND, source="/a", target="/b", readonly=True, bind_options=options)
    assert {
        "Type": "bind",
        "Source": "/a",
        "Target": "/b",
        "ReadOnly": True,
        "BindOptions": {
            "Propagation": "rslave",
            "NonRecursive": True,
            "CreateMountpoint": True,
            "ReadOnlyNonRecursive": True,
            "ReadOnlyForceRecursive": True,
        },
    } == config


def test_volume_options() -> None:
    options = {
        "nocopy": True,
        "labels": {"a": "b"},
        "subpath": "s",
        "driver_config": {"name": "nfs", "options": {"o": "v"}},
    }
    config = convert(type=VOLUME, source="data", target="/b", volume_options=options)
    assert {
        "NoCopy": True,
        "Labels": {"a": "b"},
        "Subpath": "s",
        "DriverConfig": {"Name": "nfs", "Options": {"o": "v"}},
    } == config["VolumeOptions"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('[["noexec"],["uid","1"]]', [["noexec"], ["uid", "1"]]),
        ("noexec,uid=1", [["noexec"], ["uid", "1"]]),
    ],
)
def test_tmpfs_options(text: str, expected: list[list[str]]) -> None:
    options = {"size_bytes": 5, "mode": 0o700, "options": text}
    config = convert(type=TMPFS, target="/t", tmpfs_options=options)
    assert {"SizeBytes": 5, "Mode": 0o700, "Options": expected} == config["TmpfsOptions"]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"type": VOLUME, "target": "b"}, "mounts: b: the target is not an absolute path"),
        ({"type": BIND, "source": "a", "target": "/b"}, "mounts: /b: the source a is not an"),
        ({"type": BIND, "target": "/b"}, "mounts: /b: the source (empty) is not an absolute"),
        ({"type": VOLUME, "source": "/a", "target": "/b"}, "mounts: /b: the source /a is a path"),
        (
            {"type": TMPFS, "source": "a", "target": "/b"},
            "mounts: /b: a tmpfs mount cannot have a source",
        ),
        ({"type": 3, "target": "/b"}, "mounts: /b: named pipes are supported only on Windows"),
        ({"type": 4, "target": "/b"}, "mounts: /b: no volume is assigned to this mount"),
        ({"type": 9, "target": "/b"}, "mounts: /b: unknown mount type 9"),
        (
            {"type": BIND, "source": "/a", "target": "/b", "volume_options": {"nocopy": True}},
            "mounts: /b: a mount of type bind cannot have volume_options",
        ),
        (
            {"type": TMPFS, "target": "/b", "tmpfs_options": {"options": "[1]"}},
            "mounts: /b: tmpfs options [1] are not a list of lists",
        ),
    ],
)
def test_invalid_mount_is_rejected(fields: dict[str, Any], reason: str) -> None:
    with pytest.raises(RejectedError) as caught:
        convert(**fields)
    assert str(caught.value).startswith(reason)


def test_cluster_volumes_become_binds_or_devices() -> None:
    disk = {"type": api.Mount.CLUSTER, "source": "group:g"}
    spec = api.ContainerSpec(
        mounts=[
            {**disk, "target": "/files", "readonly": True},
            {"type": BIND, "source": "/a", "target": "/b"},
            {**disk, "target": "/dev/disk"},
            {**disk, "target": "/dev/read", "readonly": True},
        ]
    )
    volumes = [
        MountedVolume("/csi/1"),
        MountedVolume("/csi/2", is_block=True),
        MountedVolume("/csi/3", is_block=True),
    ]
    binds, devices = mounts.mounts(spec, volumes)
    files = {"Type": "bind", "Source": "/csi/1", "Target": "/files", "ReadOnly": True}
    assert files in binds
    assert ["/b", "/files"] == sorted(bind["Target"] for bind in binds)
    assert [
        {"PathOnHost": "/csi/2", "PathInContainer": "/dev/disk", "CgroupPermissions": "rw"},
        {"PathOnHost": "/csi/3", "PathInContainer": "/dev/read", "CgroupPermissions": "r"},
    ] == devices
