"""swarmctl pins image tags to digests and tolerates an unavailable registry.

The node has no Docker Engine, so these tests check only the service specs.
"""

import base64
import functools
import http.server
import json
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode
from tests.support.servers.docker_registry import Registry, _digest, build_image

pytestmark = pytest.mark.timeout(120)
OLD, NEW = build_image("old"), build_image("new")
LOGIN = f"Basic {base64.b64encode(b'me:secret').decode()}"


class AppRegistry:
    """A registry on loopback that serves the same image for every tag."""

    def __init__(self) -> None:
        self.handler = type("Handler", (Registry,), {})
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), self.handler)
        self.domain = f"127.0.0.1:{self.server.server_port}"
        self.app = f"{self.domain}/app:latest"

    def push(self, version: tuple[bytes, dict[str, bytes]]) -> str:
        """Serve this image and return its reference with the digest."""
        self.handler.manifest, self.handler.blobs = version
        return f"{self.app}@{_digest(version[0])}"


@pytest.fixture
def registry() -> Iterator[AppRegistry]:
    app_registry = AppRegistry()
    thread = threading.Thread(target=app_registry.server.serve_forever, args=(0.05,))
    thread.start()
    yield app_registry
    app_registry.server.shutdown()
    thread.join()
    app_registry.server.server_close()


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as real_node:
        real_node.environment |= {
            "SWARM_RESOLVE_IMAGE": "always",
            "DOCKER_CONFIG": str(real_node.root),
        }
        real_node.run()
        yield real_node


def ctl(node: RealNode, *args: str) -> "subprocess.CompletedProcess[str]":
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stderr
    return result


def service_image(node: RealNode, service: str) -> str:
    template = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
    return ctl(node, "service", "inspect", "--format", template, service).stdout.strip()


def test_tag_is_resolved_again_only_with_image_flag(node: RealNode, registry: AppRegistry):
    old = registry.push(OLD)
    ctl(node, "service", "create", "--detach", "--name", "app", registry.app, "sh")
    assert old == service_image(node, "app")
    new = registry.push(NEW)
    ctl(node, "service", "update", "--detach", "--replicas", "2", "--force", "app")
    assert old == service_image(node, "app")
    ctl(node, "service", "update", "--detach", "--image", registry.app, "app")
    assert new == service_image(node, "app")
    again = ctl(node, "service", "update", "--detach", "--image", registry.app, "app")
    assert "app is already up to date: nothing changed; use --force to restart it\n" == again.stderr
    ctl(node, "service", "rollback", "--detach", "app")
    assert old == service_image(node, "app")
    ctl(node, "service", "update", "--detach", "--no-resolve-image", "--image", registry.app, "app")
    assert registry.app == service_image(node, "app")


def test_stack_deploy_updates_only_if_digest_changed(
    node: RealNode, registry: AppRegistry, tmp_path: Path
):
    # No node runs containers. With a replica, the deployment would fail and stop the service.
    web = f"{{image: '{registry.app}', deploy: {{replicas: 0}}}}"
    (tmp_path / "c.yml").write_text(f"services: {{web: {web}}}")
    deploy = ("stack", "deploy", "--detach", "-c", str(tmp_path / "c.yml"))

    def redeploy(*flags):
        return ctl(node, *deploy, "--lock-timeout=60", *flags)

    old = registry.push(OLD)
    ctl(node, *deploy, "st")
    assert old == service_image(node, "st_web")
    assert redeploy("st").stdout.startswith("Unchanged service st_web ")
    new = registry.push(NEW)
    for mode in ("changed", "never"):
        assert "Unchanged" in redeploy("--resolve-image", mode, "st").stdout
    assert "Updating" in redeploy("st").stdout
    assert new == service_image(node, "st_web")
    registry.handler.hangs = True  # the existing digest must be kept
    result = redeploy("st")
    assert "Unchanged" in result.stdout
    assert (
        f"{registry.domain} did not respond: keeping the current digest of {registry.app}"
        in result.stderr
    )


def test_docker_credentials_are_used_to_resolve_tags(node: RealNode, registry: AppRegistry):
    realm = f"http://{registry.domain}/token"
    challenge = f'Bearer realm="{realm}",service="r",scope="repository:app:pull"'
    registry.handler.authorization, registry.handler.login = "Bearer t", LOGIN
    registry.handler.challenge = challenge
    new = registry.push(NEW)
    create = ("service", "create", "--detach", "--name")
    anonymous = ctl(node, *create, "closed", registry.app)
    assert f"{registry.domain} requires a login: {registry.app} is not pinned" in anonymous.stderr
    assert registry.app == service_image(node, "closed")
    auths = {registry.domain: {"auth": LOGIN.removeprefix("Basic ")}}
    (node.root / "config.json").write_text(json.dumps({"auths": auths}))
    assert "" == ctl(node, *create, "open", registry.app).stderr
    assert new == service_image(node, "open")


def test_unreachable_registry_leaves_image_unpinned(node: RealNode):
    image = f"127.0.0.1:{free_port()}/mine"
    result = ctl(node, "service", "create", "--detach", "--name", "mine", image)
    assert f"{image} is not pinned, so its tag is resolved again at each start" in result.stderr
    assert image == service_image(node, "mine")


def test_site_that_answers_every_path_is_not_a_registry(node: RealNode, tmp_path):
    (tmp_path / "v2/mine/manifests").mkdir(parents=True)
    (tmp_path / "v2/mine/manifests/latest").write_text("<h1>Welcome</h1>")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        image = f"127.0.0.1:{site.server_port}/mine"
        result = ctl(node, "service", "create", "--detach", "--name", "site", image)
        site.shutdown()
    assert f"is not a registry: {image} is not pinned" in result.stderr
    assert image == service_image(node, "site")
