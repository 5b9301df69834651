"""Tags that move: what swarmctl pins, and what goes on where nobody can say what a tag means.

No task runs: the node has no engine, and what counts is in the specs.
"""

import base64
import http.server
import json
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import RealNode, free_port
from tests.support.docker_registry import Registry, _digest, build_image

pytestmark = pytest.mark.timeout(120)
OLD, NEW = build_image("old"), build_image("new")
LOGIN = f"Basic {base64.b64encode(b'me:secret').decode()}"


class AppRegistry:
    """On loopback; `push` moves every tag."""

    def __init__(self) -> None:
        self.handler = type("Handler", (Registry,), {})
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), self.handler)
        self.domain = f"127.0.0.1:{self.server.server_port}"
        self.app = f"{self.domain}/app:latest"

    def push(self, version: tuple[bytes, dict[str, bytes]]) -> str:
        """What the tag means from now on."""
        self.handler.manifest, self.handler.blobs = version
        return f"{self.app}@{_digest(version[0])}"


@pytest.fixture
def registry() -> Iterator[AppRegistry]:
    one = AppRegistry()
    thread = threading.Thread(target=one.server.serve_forever, args=(0.05,))
    thread.start()
    yield one
    one.server.shutdown()
    thread.join()
    one.server.server_close()


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as one:
        one.environment |= {"SWARM_RESOLVE_IMAGE": "always", "DOCKER_CONFIG": str(one.root)}
        one.run()
        yield one


def done(node: RealNode, *words: str) -> "subprocess.CompletedProcess[str]":
    found = node.ctl(*words)
    assert 0 == found.returncode, found.stderr
    return found


def pinned(node: RealNode, service: str) -> str:
    form = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
    return done(node, "service", "inspect", "--format", form, service).stdout.strip()


def test_a_tag_that_moved_is_taken_when_asked_for_and_never_otherwise(
    node: RealNode, registry: AppRegistry
):
    old = registry.push(OLD)
    done(node, "service", "create", "--detach", "--name", "app", registry.app, "sh")
    assert old == pinned(node, "app")
    new = registry.push(NEW)
    done(node, "service", "update", "--detach", "--replicas", "2", "--force", "app")
    assert old == pinned(node, "app")
    done(node, "service", "update", "--detach", "--image", registry.app, "app")
    assert new == pinned(node, "app")
    again = done(node, "service", "update", "--detach", "--image", registry.app, "app")
    assert (
        "app is already as asked: nothing changed; --force starts its tasks anew\n" == again.stderr
    )
    done(node, "service", "rollback", "--detach", "app")
    assert old == pinned(node, "app")
    done(
        node, "service", "update", "--detach", "--no-resolve-image", "--image", registry.app, "app"
    )
    assert registry.app == pinned(node, "app")


def test_a_stack_is_pinned_anew_when_its_tag_moved_and_else_unchanged(
    node: RealNode, registry: AppRegistry, tmp_path: Path
):
    (tmp_path / "c.yml").write_text(f"services: {{web: {{image: '{registry.app}'}}}}")
    deploy = ("stack", "deploy", "--detach", "-c", str(tmp_path / "c.yml"))

    old = registry.push(OLD)
    done(node, *deploy, "st")
    assert old == pinned(node, "st_web")
    assert done(node, *deploy, "st").stdout.startswith("Unchanged service st_web ")
    new = registry.push(NEW)
    for when in ("changed", "never"):
        assert "Unchanged" in done(node, *deploy, "--resolve-image", when, "st").stdout
    assert "Updating" in done(node, *deploy, "st").stdout
    assert new == pinned(node, "st_web")
    registry.handler.hangs = True  # what was pinned stays so while nobody can be asked
    left = done(node, *deploy, "st")
    assert "Unchanged" in left.stdout
    assert f"{registry.domain} does not answer: {registry.app} stays the one" in left.stderr


def test_a_login_of_the_users_own_opens_the_registry(node: RealNode, registry: AppRegistry):
    realm = f"http://{registry.domain}/token"
    challenge = f'Bearer realm="{realm}",service="r",scope="repository:app:pull"'
    registry.handler.wanted, registry.handler.login = "Bearer t", LOGIN
    registry.handler.challenge = challenge
    new = registry.push(NEW)
    create = ("service", "create", "--detach", "--name")
    closed = done(node, *create, "closed", registry.app)
    assert f"{registry.domain} wants a login: {registry.app} is not pinned" in closed.stderr
    assert registry.app == pinned(node, "closed")
    auths = {registry.domain: {"auth": LOGIN.removeprefix("Basic ")}}
    (node.root / "config.json").write_text(json.dumps({"auths": auths}))
    assert "" == done(node, *create, "open", registry.app).stderr
    assert new == pinned(node, "open")


def test_an_image_that_is_on_the_nodes_alone_goes_on_at_once(node: RealNode):
    image = f"127.0.0.1:{free_port()}/mine"
    begun = time.monotonic()
    made = done(node, "service", "create", "--detach", "--name", "mine", image)
    assert 5 > time.monotonic() - begun
    assert f"{image} is not pinned, and each node finds out itself what it means" in made.stderr
    assert image == pinned(node, "mine")
