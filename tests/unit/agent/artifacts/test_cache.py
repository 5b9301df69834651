"""The records and the cleanup of a node's cache, with the real installer."""

import asyncio
import json
import os
from dataclasses import replace

import pytest

from swarmd.errors import UnavailableError
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.rules.releases import artifact_sources
from swarmd.rules.releases.artifacts import Release
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.system import trees
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.servers.artifact_server import artifact_server, pin
from workers.agent.artifacts import installer
from workers.agent.artifacts.cache import ArtifactCache, Request
from workers.agent.artifacts.links import CurrentLinks
from workers.agent.common.reclaimer import Reclaimer

SCRIPT = b"#!/bin/sh\n"


class Leader:
    """Reports `names` as retained, or is unreachable if that is None."""

    names: set[str] | None = None

    async def retained(self, _names):
        if self.names is None:
            raise UnavailableError("no leader")
        return self.names


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def cache(tmp_path, leader):
    (tmp_path / "state").mkdir()
    dirs = ArtifactDirs(StateDir(tmp_path / "state"))
    dirs.make()
    return ArtifactCache(dirs, leader, Reclaimer(FakeClock()), FakeClock())


@pytest.fixture
def release():
    with artifact_server() as server:
        yield Release(artifact_sources.parse(pin(server.add("run", SCRIPT), SCRIPT)), "", "")


async def nothing() -> None:
    pass


def request(release: Release, run_setup=nothing) -> Request:
    return Request(release, "task", (os.getuid(), os.getgid()), None, nothing, run_setup)


async def test_record_has_a_format_version(cache, release):
    await cache.install(request(release))
    record = cache.dirs.releases / f"{release.name}.json"
    expected = {"format": 1, "digest": release.source.digest, "uid": os.getuid()}
    assert expected == json.loads(record.read_text())
    assert cache.is_installed(release, os.getuid(), os.getgid())
    record.write_text('{"format": 2}')
    with pytest.raises(ArtifactError, match="has format 2"):
        await cache.install(request(release))
    assert (cache.directory(release) / "run").exists()


async def test_release_that_its_user_cannot_enter_names_the_repair(cache, release):
    await cache.install(request(release))
    record, directory = cache.dirs.record(release.name), cache.directory(release)
    record.write_text('{"format": 1, "uid": 4711}')
    directory.chmod(0o750)
    with pytest.raises(ArtifactError, match=f"chown -R 4711:4712 {directory}`"):
        cache.is_installed(release, 4711, 4712)
    assert cache.is_installed(release, 4711, os.getgid())


async def test_waiting_tasks_share_a_failure_and_later_ones_try_again(cache, release):
    release, attempts = replace(release, setup="make"), []

    async def fail() -> None:
        attempts.append(1)
        raise ArtifactError("no compiler")

    installs = [cache.install(request(release, fail)) for _ in range(3)]
    results = await asyncio.gather(*installs, return_exceptions=True)
    assert (["no compiler"] * 3, 1) == (list(map(str, results)), len(attempts))
    assert not cache.directory(release).exists()
    await cache.install(request(release))
    assert cache.is_installed(release, os.getuid(), os.getgid())


async def test_waiting_task_with_other_limits_makes_its_own_attempt(cache, release):
    release = replace(release, setup="make")

    async def fail() -> None:
        raise ArtifactError("out of memory")

    requests = [request(release, fail), replace(request(release), setup_limits="more")]
    await asyncio.gather(*map(cache.install, requests), return_exceptions=True)
    assert cache.is_installed(release, os.getuid(), os.getgid())


async def test_sweep_keeps_what_revisions_tasks_and_links_need(cache, release, leader):
    retained, unused = replace(release, setup="retained"), replace(release, setup="unused")
    for each in (release, retained, unused):
        await cache.install(request(each))
    task = builders.task(builders.service(labels={"swarmd.artifact": str(release.source)}))
    links = CurrentLinks(cache.dirs, list, FakeClock())
    with pytest.raises(UnavailableError):
        await cache.sweep(list, links)
    assert cache.directory(unused).exists()

    leader.names = {retained.name}
    await cache.sweep(lambda: [task], links)
    assert {release.name, retained.name} == {path.stem for path in cache.dirs.releases.iterdir()}
    leader.names = set()
    cache.dirs.current.mkdir()
    (cache.dirs.current / "web").symlink_to(f"../releases/{release.name}/subdirectory")
    await cache.sweep(list, links)
    assert {release.name} == {path.stem for path in cache.dirs.releases.iterdir()}
    (cache.dirs.current / "web").unlink()
    await cache.sweep(list, links)
    assert [] == [*cache.dirs.releases.iterdir(), *cache.dirs.archives.iterdir()]


def test_directory_that_others_can_write_to_is_rejected(cache):
    cache.dirs.root.chmod(0o777)
    with pytest.raises(PermissionError, match="writable only by it"):
        cache.dirs.make()


async def test_failed_deletion_does_not_block_an_installation(cache, release, leader, monkeypatch):
    (cache.directory(release) / "stale").mkdir(parents=True)
    with monkeypatch.context() as patch:
        patch.setattr(trees, "_empty", lambda *_: None)
        await cache.install(request(release))
    assert ["run"] == [path.name for path in cache.directory(release).iterdir()]
    leader.names = {release.name}
    await cache.sweep(list, CurrentLinks(cache.dirs, list, FakeClock()))
    assert {release.name} == {path.stem for path in cache.dirs.releases.iterdir()}


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
def test_release_is_private_to_root_until_it_is_unpacked(tmp_path, monkeypatch):
    directory, seen = tmp_path / "release", []
    (tmp_path / "archive").write_bytes(SCRIPT)
    monkeypatch.setattr(installer, "_print", lambda _: seen.append(directory.stat()))
    installer.install(
        {"archive": tmp_path / "archive", "directory": directory, "name": "run", "owner": (7, 8)}
    )
    seen.append(directory.stat())
    assert [(0, 0o40700), (7, 0o40750)] == [(info.st_uid, info.st_mode) for info in seen]


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
def test_apps_directory_is_not_reached_through_another_users_link(tmp_path):
    dirs = ArtifactDirs(StateDir(tmp_path / "state"))
    (tmp_path / "disk").mkdir(0o711)
    (tmp_path / "link").symlink_to("disk")
    dirs.root.symlink_to("link")
    dirs.make()
    os.lchown(tmp_path / "link", 7, 7)
    with pytest.raises(OSError, match="link that another user controls"):
        dirs.make()


@pytest.mark.parametrize("content", [SCRIPT, b"damaged"])
async def test_local_upload_is_shared_if_it_is_intact(cache, leader, content):
    async def download(_task_id, path, _report):
        path.write_bytes(SCRIPT)

    leader.download = download
    source = artifact_sources.parse(pin("upload:run", SCRIPT))
    cache.dirs.uploads.mkdir(parents=True)
    (upload := cache.dirs.uploads / source.digest).write_bytes(content)
    await cache.install(request(Release(source, "", "")))
    assert (content == SCRIPT) == upload.samefile(cache.dirs.archives / source.digest)
