"""The records and the cleanup of a node's cache, with the real installer."""

import asyncio
import json
import os
from dataclasses import replace

import pytest

from swarmd.api.releases import artifact_sources
from swarmd.api.releases.artifacts import Release
from swarmd.artifacts.limits import ArtifactError
from swarmd.errors import UnavailableError
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.support import builders
from tests.support.artifact_server import artifact_server, pin
from workers.agent.artifacts.cache import ArtifactCache, Request
from workers.agent.artifacts.links import CurrentLinks

SCRIPT = b"#!/bin/sh\n"


class Leader:
    """Reports `names` as retained, or is unreachable if that is None."""

    names: set[str] | None = None

    async def retained(self, _names, _links):
        if self.names is None:
            raise UnavailableError("no leader")
        return self.names, set()


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def cache(tmp_path, leader):
    (tmp_path / "state").mkdir()
    dirs = ArtifactDirs(StateDir(tmp_path / "state"))
    dirs.make()
    return ArtifactCache(dirs, leader, FakeClock())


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
    assert cache.is_installed(release, os.getuid())
    record.write_text('{"format": 2}')
    with pytest.raises(ArtifactError, match="has format 2"):
        await cache.install(request(release))
    assert (cache.directory(release) / "run").exists()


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
    assert cache.is_installed(release, os.getuid())


async def test_waiting_task_with_other_limits_makes_its_own_attempt(cache, release):
    release = replace(release, setup="make")

    async def fail() -> None:
        raise ArtifactError("out of memory")

    requests = [request(release, fail), replace(request(release), setup_limits="more")]
    await asyncio.gather(*map(cache.install, requests), return_exceptions=True)
    assert cache.is_installed(release, os.getuid())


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
