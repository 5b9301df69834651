"""Tests for image pulls: authentication, errors and registry outages."""

import asyncio
import json
from base64 import b64encode
from pathlib import Path

import pytest

from tests.support.servers import docker_registry
from tests.support.servers.docker_engine import Dockerd, DockerEngine, registry, registry_auth
from workers.agent.executors.errors import RejectedError

pytestmark = pytest.mark.timeout(60)

IMAGE_OUTPUT = "from the registry\n"


async def test_image_is_pulled(engine: DockerEngine, dockerd: Dockerd) -> None:
    with registry(dockerd, 5001) as image:
        assert IMAGE_OUTPUT == await engine.run_task(image=image)


async def test_image_with_a_digest_is_pulled_once(engine: DockerEngine, dockerd) -> None:
    with registry(dockerd, 5002) as image:
        digest = docker_registry._digest(docker_registry.build_image()[0])
        by_digest = f"{image.removesuffix(':v1')}@{digest}"
        pinned = f"{image}@{digest}"  # as clients pin a tag
        assert IMAGE_OUTPUT == await engine.run_task(image=pinned)
        assert IMAGE_OUTPUT == await engine.run_task(image=by_digest)
    assert IMAGE_OUTPUT == await engine.run_task(image=pinned)


async def test_local_image_is_used_if_the_registry_is_down(
    engine: DockerEngine, dockerd: Dockerd
) -> None:
    with registry(dockerd, 5003) as image:
        await engine.run_task(image=image)
    assert IMAGE_OUTPUT == await engine.run_task(image=image)


async def test_credentials_from_the_spec(engine: DockerEngine, dockerd: Dockerd) -> None:
    with registry(dockerd, 5004, "me:secret") as image:
        auth = registry_auth(username="me", password="secret")
        assert IMAGE_OUTPUT == await engine.run_task(
            image=image, pull_options={"registry_auth": auth}
        )


async def test_credentials_from_the_docker_config(
    engine: DockerEngine, dockerd: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    auths = {"127.0.0.1:5005": {"auth": b64encode(b"me:secret").decode()}}
    (tmp_path / "config.json").write_text(json.dumps({"auths": auths}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with registry(dockerd, 5005, "me:secret") as image:
        assert IMAGE_OUTPUT == await engine.run_task(image=image)


async def test_authentication_error_does_not_leak_the_password(
    engine: DockerEngine, dockerd: Dockerd
) -> None:
    with registry(dockerd, 5006, "me:secret") as image:
        auth = registry_auth(username="me", password="wrong-one")
        with pytest.raises(RejectedError, match=f"^image: {image}: ") as caught:
            await engine.prepare_task(image=image, pull_options={"registry_auth": auth})
    assert "wrong-one" not in str(caught.value)


async def test_missing_image_is_rejected(engine: DockerEngine, dockerd: Dockerd) -> None:
    with registry(dockerd, 5007) as image:
        other = image.replace("app", "other")
        with pytest.raises(RejectedError, match=f"^image: {other}: .*(not found|unknown)"):
            await engine.prepare_task(image=other)


async def test_malformed_credentials_are_rejected(engine: DockerEngine) -> None:
    with pytest.raises(RejectedError, match="registry_auth: invalid base64 or JSON"):
        await engine.prepare_task(
            image="127.0.0.1:1/none", pull_options={"registry_auth": "not base64 of anything"}
        )


async def test_hung_pull_can_be_cancelled(engine: DockerEngine, dockerd: Dockerd) -> None:
    with registry(dockerd, 5008, "hangs") as image:
        pulling = asyncio.create_task(engine.prepare_task(image=image))
        finished, _ = await asyncio.wait([pulling], timeout=1)
        assert not finished
        pulling.cancel()
        await asyncio.wait([pulling], timeout=30)
        assert pulling.cancelled()
        assert "1\n" == await engine.run_task("echo", "1")
