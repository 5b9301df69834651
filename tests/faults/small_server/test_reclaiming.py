"""A disk that is short of space loses old releases, then images, and then uploads."""

import asyncio
import contextlib
import hashlib
import os
from pathlib import Path

import pytest

from swarmd.api.protos.artifacts_pb2 import SpaceRequest, UploadRequest
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsStub
from swarmd.rpc.channel import dial_control
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.consistency.quorum import manager_cluster, skip_reason
from tests.support.faults import disks
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import ctl
from tests.support.servers.docker_engine import docker_daemon, registry

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

QUICK = ("--update-monitor=100ms", "--rollback-monitor=100ms", "--stop-signal=KILL")
GONE = "its upload was deleted to free disk space"


class App:
    """A service whose revision N has a file with that number."""

    def __init__(self, node: RealNode, source: Path, upload_mib: int = 0) -> None:
        self.node, self.source = node, source
        self.dirs = ArtifactDirs(StateDir(node.state_dir))
        self.resize(upload_mib)

    def resize(self, mib: int) -> None:
        (self.source / "assets").write_bytes(os.urandom(mib << 20))

    def deploy(self, *versions: int, setup: str = "") -> None:
        for version in versions:
            (self.source / "version").write_text(str(version))
            flags = (*QUICK, f"--artifact={self.source}", f"--artifact-setup={setup}")
            if ctl(self.node, "service", "ls", "-q"):
                ctl(self.node, "service", "update", *flags, "app")
            else:
                ctl(self.node, "service", "create", "--name=app", *flags, "host", "sleep", "1d")

    def installed(self) -> list[int]:
        versions = []
        for path in self.dirs.releases.glob("*/version"):
            with contextlib.suppress(FileNotFoundError):
                versions.append(int(path.read_text()))
        return sorted(versions)

    def warnings(self) -> str:
        return self.node.ctl("service", "history", "app").stderr


@contextlib.contextmanager
def small_node(options: str):
    with (
        disks.tmpfs_mounts() as mount,
        RealNode(state_dir=mount(f"{options},mode=755") / "state") as node,
    ):
        node.run()
        yield node


def test_oldest_releases_are_deleted_and_built_again_for_a_rollback(tmp_path):
    with small_node("size=600m") as node:
        app = App(node, tmp_path, upload_mib=1)
        linked = app.dirs.current / "app/version"  # It protects an older release for a second.
        for version in range(1, 11):
            app.deploy(version, setup="head -c 60M /dev/zero >modules")
            wait(lambda n=version: linked.exists() and linked.read_text() == str(n), "the link")
        wait(lambda: app.installed() == [6, 7, 8, 9, 10], "only as many deletions as necessary")
        assert "" == app.warnings()
        ctl(node, "service", "rollback", "--to=1", "app")

        disks.fill(node.state_dir.parent)  # while the node is idle
        wait(lambda: app.installed() == [1, 10], "only the current release and its predecessor")
        assert "" == app.warnings()
        assert "MiB used by releases" in node.swarmd("doctor").stdout


@pytest.mark.parametrize(
    ("options", "setup", "sizes"),
    [
        ("size=600m", "fallocate -l {}M a && fallocate -l 90M b && rm b", (60, 280)),
        ("size=600m,nr_inodes=3000", "seq {} | xargs touch", (400, 1400)),
    ],
    ids=["space", "inodes"],
)
def test_setup_that_runs_out_is_repeated(tmp_path, options, setup, sizes):
    with small_node(options) as node:
        app = App(node, tmp_path)
        for build in range(5):  # All builds share one archive.
            app.deploy(1, setup=f"{setup.format(sizes[0])} # {build}")
        app.deploy(1, setup=setup.format(sizes[1]))


def test_rollback_refuses_a_revision_whose_upload_was_deleted(tmp_path):
    with small_node("size=500m") as node:
        app = App(node, tmp_path, upload_mib=45)
        app.deploy(*range(1, 9))
        node.swarmd("stop")
        node.wait_exit()
        node.run()
        before = node.settled()
        assert f"revision 1 cannot be restored: {GONE}" in app.warnings()
        result = node.ctl("service", "rollback", "--to=1", "app")
        assert (1, True, before) == (result.returncode, GONE in result.stderr, node.settled())
        assert "lost" not in ctl(node, "upload", "ls")
        ctl(node, "service", "rollback", "app")
        app.deploy(1)
        assert "revision 1 " not in app.warnings()


async def test_space_is_freed_in_the_middle_of_an_upload(tmp_path):
    data, count = os.urandom(1 << 20), 20
    with small_node("size=600m") as node:
        app = App(node, tmp_path)
        await asyncio.to_thread(app.deploy, 1, 2, 3, 4, setup="fallocate -l 60M modules")
        digest = hashlib.sha256(data * count).hexdigest()

        async def requests():
            yield UploadRequest(digest=digest, size=len(data) * count)
            await asyncio.to_thread(wait, lambda: list(app.dirs.uploads.glob("*.part")))
            disks.fill(node.state_dir.parent, keep_free=40 << 20)
            for _ in range(count):
                yield UploadRequest(data=data)

        async with await dial_control(node.socket) as channel:
            stub = ArtifactsStub(channel)
            await stub.Upload(requests())
            disks.fill(node.state_dir.parent, keep_free=60 << 20)
            await stub.FreeUploads(SpaceRequest())
        assert 5 == len(list(app.dirs.uploads.iterdir()))  # No service has the new one yet.


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
def test_follower_makes_room_for_uploads(tmp_path):
    with (
        disks.tmpfs_mounts() as mount,
        manager_cluster(3, lambda _: RealNode()) as managers,
    ):
        app = App(managers.followers[0], tmp_path, upload_mib=20)
        app.dirs.uploads.parent.symlink_to(mount("size=150m"))
        app.deploy(*range(1, 7))
        assert not any("no space left" in node.log for node in managers.others(app.node))
        assert f"revision 1 cannot be restored: {GONE}" in app.warnings()


def test_pull_that_runs_out_removes_the_images_of_old_revisions():
    with (
        disks.tmpfs_mounts() as mount,
        docker_daemon(f"--data-root={(disk := mount('size=900m'))}") as docker,
        contextlib.closing(docker.client()) as client,
        RealNode(f"--engine-addr={docker.address}") as node,
        contextlib.ExitStack() as stack,
    ):
        node.run()
        ctl(node, "cluster", "update", "--taskhistory=2")  # Containers keep their images.
        images = [stack.enter_context(registry(docker, 5000 + n, "large")) for n in range(7)]
        client.pull(images[0])
        ctl(node, "service", "create", "--name=db", *QUICK, images[0], "busybox", "sleep", "1000")
        for image in images[1:]:
            if image == images[-1]:
                disks.fill(disk, keep_free=5 << 20)
            ctl(node, "service", "update", "--image", image, "db")
        tags = {tag for image in client.images() for tag in image["RepoTags"]}
        assert images[1] not in tags
        assert {images[0], *images[-2:]} <= tags
        ctl(node, "service", "rollback", "--to=2", "db")
