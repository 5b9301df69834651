"""The client reads a local artifact only if its files may have changed."""

import asyncio
import hashlib
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psutil
import pytest

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import FindUploadResponse
from swarmd.ctl.client.artifacts import pin_artifacts
from swarmd.errors import SwarmError
from swarmd.features.artifacts import digest_cache, pack
from swarmd.features.artifacts.pack import LocalArtifact
from swarmd.rules.settings import options

CHUNKS = LocalArtifact.chunks
OTHER_USER = 12345
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="requires root")


class Client:
    """A directory, and the manager to which it is deployed."""

    def __init__(self, home: Path) -> None:
        self.home, self.app = home, home / "app"
        self.cache = home / ".cache/swarmd/digests-v1"
        self.file_system = "ext4"
        self.uploads: set[str] = set()
        self.reads = 0
        self.spec = api.ServiceSpec()
        (self.app / "lib").mkdir(parents=True)
        (self.app / "lib/a").write_text("one")
        (self.app / "lib/b").write_text("two")
        (self.app / "link").symlink_to("lib/a")

    async def deploy(self, path: Path | None = None, *private: Path) -> str:
        spec, control = api.ServiceSpec(), SimpleNamespace(artifacts=self)
        spec.task.container.image = "host"
        options.set_option(spec, options.OPTIONS["artifact"], str(path or self.app))
        self.reads = 0
        await pin_artifacts(control, [(spec, None)], private, lambda _: [self.spec])
        self.spec = spec
        return options.of_service(spec).artifact.digest

    async def FindUpload(self, request: Any, **_: Any) -> FindUploadResponse:  # noqa: N802
        return FindUploadResponse(exists=request.digest in self.uploads)

    async def Upload(self, requests: Any) -> None:  # noqa: N802
        header, *parts = [request async for request in requests]
        if hashlib.sha256(b"".join(part.data for part in parts)).hexdigest() != header.digest:
            raise SwarmError("checksum mismatch")
        self.uploads.add(header.digest)


@pytest.fixture
def client(tmp_path, monkeypatch) -> Client:
    client = Client(tmp_path)

    def chunks(artifact):
        client.reads += 1
        return CHUNKS(artifact)

    def mounts(**_):
        own = SimpleNamespace(mountpoint=str(client.app / "lib"), fstype=client.file_system)
        return [SimpleNamespace(mountpoint="/", fstype="ext4"), own]

    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(LocalArtifact, "chunks", chunks)
    monkeypatch.setattr(psutil, "disk_partitions", mounts)
    return client


def digest_of(path: Path) -> str:
    return hashlib.sha256(b"".join(CHUNKS(LocalArtifact(path)))).hexdigest()


def edit_with_same_size_and_time(path: Path) -> None:
    info = path.stat()
    path.write_text(path.read_text().upper())
    os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns))


async def test_files_that_were_just_built_are_not_read_again(client):
    digest = await client.deploy()
    (client.app / "lib/__pycache__").mkdir()
    assert (digest, 0) == (await client.deploy(), client.reads)
    client.uploads.clear()
    assert (digest, 1) == (await client.deploy(), client.reads)
    assert {digest} == client.uploads


async def test_single_file(client):
    (path := client.home / "run").write_text("#!/bin/sh")
    digest = await client.deploy(path)
    assert (digest, 0) == (await client.deploy(path), client.reads)
    edit_with_same_size_and_time(path)
    assert digest != await client.deploy(path)


CHANGES = {
    "content": lambda app: edit_with_same_size_and_time(app / "lib/a"),
    "file mode": lambda app: (app / "lib/a").chmod(0o700),
    "directory mode": lambda app: (app / "lib").chmod((app / "lib").stat().st_mode ^ 0o004),
    "directory name": lambda app: (app / "lib").rename(app / "lic"),
    "new directory": lambda app: (app / "empty").mkdir(),
    "deletion": lambda app: (app / "lib/b").unlink(),
    "link target": lambda app: ((app / "link").unlink(), (app / "link").symlink_to("lib/b")),
    "ignore file": lambda app: (app / ".swarmdignore").write_text("b"),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_change_is_deployed(client, change):
    before = await client.deploy()
    CHANGES[change](client.app)
    assert before != digest_of(client.app) == await client.deploy()


async def test_change_within_the_tick_of_the_listing_is_read(client, monkeypatch):
    async def sleep(seconds):
        assert seconds > 0.01
        edit_with_same_size_and_time(client.app / "lib/a")

    monkeypatch.setattr(pack, "_stamp", lambda info: (info.st_dev, info.st_ino, 0, 0))
    monkeypatch.setattr(asyncio, "sleep", sleep)
    await client.deploy()
    assert "ONE" == (client.app / "lib/a").read_text()
    assert (digest_of(client.app), 0) == (await client.deploy(), client.reads)


async def test_directory_that_is_swapped_during_the_read_is_not_cached(client, monkeypatch):
    async def swap(_):
        (client.app / "lib").rename(client.home / "original")
        (client.app / "lib").mkdir()
        (client.app / "lib/a").write_text("ONE")
        (client.app / "lib/b").write_text("TWO")

    original = digest_of(client.app)
    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", swap)
        assert original != await client.deploy()
    (client.app / "lib").rename(client.home / "other")
    (client.home / "original").rename(client.app / "lib")
    assert original == await client.deploy()


async def test_digest_that_the_manager_refuses_is_forgotten(client):
    digest_cache.remember(LocalArtifact(client.app).fingerprint, "0" * 64)
    with pytest.raises(SwarmError, match="checksum mismatch"):
        await client.deploy()
    assert digest_of(client.app) == await client.deploy()


async def test_changed_artifact_with_omitted_files_is_hashed_once(client):
    await client.deploy(client.app, client.app / "lib/b")
    edit_with_same_size_and_time(client.app / "lib/a")
    await client.deploy(client.app, client.app / "lib/b")
    assert 2 == client.reads  # The other is the upload.


@pytest.mark.parametrize("file_system", ["nfs4", "vfat", "fuse.sshfs"])
async def test_unreliable_file_system_is_always_read(client, file_system):
    (client.app / "local").write_text("")
    client.file_system = file_system
    stamp = pack._stamp
    with pytest.MonkeyPatch.context() as patch:  # Only `lib` is on that device.
        patch.setattr(pack, "_stamp", lambda info: (info.st_size > 0, *stamp(info)[1:]))
        assert (await client.deploy(), 1) == (await client.deploy(), client.reads)


@pytest.mark.parametrize(("nanoseconds", "is_reliable"), [(5 * 10**9, False), (5, True)])
def test_whole_seconds_are_unreliable(client, nanoseconds, is_reliable):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "stat", lambda _: SimpleNamespace(st_ctime_ns=nanoseconds))
        assert is_reliable == digest_cache.has_reliable_times([client.app / "lib/a"])


DAMAGE = {
    "digest": lambda path: path.write_text("0" * 64 + path.read_text()[64:]),
    "cut": lambda path: path.write_text(path.read_text()[:100]),
    "binary": lambda path: path.write_bytes(bytes(range(256))),
    "FIFO": lambda path: (path.unlink(), os.mkfifo(path)),
}


@pytest.mark.parametrize("damage", DAMAGE)
async def test_damaged_cache_costs_one_read(client, damage):
    digest = await client.deploy()
    DAMAGE[damage](client.cache)
    assert (digest, 1) == (await client.deploy(), client.reads)
    assert (digest, 0) == (await client.deploy(), client.reads)


@pytest.mark.parametrize("home", ["missing", "app/lib/a"])
async def test_unusable_home(client, monkeypatch, home):
    monkeypatch.setenv("HOME", str(client.home / home))
    assert (await client.deploy(), 1) == (await client.deploy(), client.reads)
    assert [client.app] == list(client.home.iterdir())


@needs_root
@pytest.mark.parametrize("name", ["", ".cache/swarmd", ".cache/swarmd/digests-v1"])
async def test_cache_of_another_user_is_not_trusted(client, name):
    digest = await client.deploy()
    os.chown(client.home / name, OTHER_USER, OTHER_USER)
    assert (digest, 1) == (await client.deploy(), client.reads)


@needs_root
async def test_nothing_is_written_to_the_home_of_another_user(client):
    os.chown(client.home, OTHER_USER, OTHER_USER)
    await client.deploy()
    assert [client.app] == list(client.home.iterdir())


def test_oldest_digests_are_dropped(client, monkeypatch):
    monkeypatch.setattr(digest_cache, "_MAX_LINES", 2)
    for name in "abc":
        digest_cache.remember(name, name * 64)
    assert ["", "b" * 64, "c" * 64] == list(map(digest_cache.look_up, "abc"))
    assert 2 == len(client.cache.read_text().splitlines())
