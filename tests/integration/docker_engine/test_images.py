"""Updates that pull an image, and the removal of unused images."""

import contextlib
import io

import pytest

from swarmd.api.images import identifier
from tests.support.faults import disks
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import SECONDS, ctl
from tests.support.servers import docker_registry
from tests.support.servers.docker_engine import docker_daemon, docker_engine, registry
from workers.agent.executors.docker import pulled_images

pytestmark = pytest.mark.timeout(240)

REMOVED = ["own", "digest", "two tags"]
CASES = [*REMOVED, "retained", "pulled before", "tagged", "renamed", "container", "base"]


@pytest.mark.parametrize(("port", "case"), list(enumerate(CASES, 5100)))
async def test_only_own_unused_images_are_removed(dockerd, state_dir, monkeypatch, port, case):
    with registry(dockerd, port, "unique") as tag, contextlib.closing(dockerd.client()) as client:
        image = tag
        if case == "digest":
            image += f"@{docker_registry._digest(docker_registry.build_image(str(port))[0])}"
        elif case == "pulled before":
            client.pull(image)
        async with docker_engine(dockerd, state_dir) as engine:
            for name in (image, f"{image}.0" if case == "two tags" else image):
                await (await engine.prepare_task(image=name)).remove()
        image_id = client.inspect_image(image)["Id"]
        if case == "tagged":
            client.tag(image, "mine")
        elif case == "renamed":
            client.tag(image, "renamed")
            client.remove_image(image)
        elif case == "container":
            client.create_container(image)
        elif case == "base":
            list(client.build(fileobj=io.BytesIO(f"FROM {image}\nENV A=1".encode()), rm=True))

        async def find_unused(names):
            return names - {identifier(image)} if case == "retained" else names

        async with docker_engine(dockerd, state_dir) as engine:  # after a restart of the agent
            await engine.executor.images.remove_unused(find_unused)
            assert image_id in client.images(quiet=True)
            monkeypatch.setattr(pulled_images, "GRACE_SECONDS", 0)
            await engine.executor.images.remove_unused(find_unused)
        assert (case in REMOVED) == (image_id not in client.images(quiet=True))


def test_mistyped_image_and_a_full_disk():
    with (
        disks.tmpfs_mounts() as mount,
        docker_daemon(f"--data-root={(disk := mount('size=200m'))}") as docker,
        contextlib.closing(docker.client()) as client,
        registry(docker, 5000, "unique") as image,
        RealNode(f"--engine-addr={docker.address}") as node,
    ):
        node.run()
        before = client.images(quiet=True)
        flags = ("--no-resolve-image", "--stop-signal=KILL")
        ctl(node, "service", "create", "--name=db", *flags, image, "busybox", "sleep", "1000")
        wait(node.running, "the replica", SECONDS)
        running = client.containers(quiet=True)
        ctl(node, "service", "update", "-d", *flags, "--image", image.replace("app", "ap"), "db")
        wait(lambda: "paused" in ctl(node, "service", "inspect", "db"), "the failure", SECONDS)
        assert running == client.containers(quiet=True)

        disks.fill(disk, keep_free=10 << 20)
        warning = f"{disk} is low on space"
        wait(lambda: warning in ctl(node, "node", "ls"), "the warning", SECONDS)
        wait(lambda: warning in node.swarmd("status").stdout, "the node's own report", SECONDS)
        assert warning in node.swarmd("doctor").stdout
        ctl(node, "service", "rm", "db")
        wait(lambda: before == client.images(quiet=True), "the image's removal", SECONDS)
