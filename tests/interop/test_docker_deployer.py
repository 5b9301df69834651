"""A deployer runs a container pipeline with the Docker CLI and a private registry."""

import shutil

import pytest

from swarmd import api
from swarmd.config import ENGINE_API_SOCKET, user_socket
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import ctl
from tests.support.network.networks import lan
from tests.support.nodes.sandbox import visible_directory
from tests.support.nodes.unix_users import User, open_to_users
from tests.support.servers.docker_engine import registry

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(not shutil.which("docker"), reason="not installed: docker"),
]
STACK = """
version: "3.9"
services:
  web:
    image: {image}
    command: busybox sleep 1000
    user: "1000"
    stop_signal: SIGKILL
    networks: [default, proxy]
    secrets: [token]
networks:
  proxy: {{external: true}}
secrets:
  token: {{external: true}}
"""


def test_pipeline():
    with (
        lan() as net,
        docker_host(net) as engine,
        DockerBackedNode(engine) as node,
        registry(engine, 5000, "ci:password") as image,
        visible_directory() as home,
    ):
        open_to_users(node)
        node.run()
        shutil.chown(home, "games")
        ctl(node, "network", "create", "proxy")
        ctl(node, "secret", "create", "token", "/etc/passwd")
        flags = ("--stack=blog", "--run-as=1000", "--private-network", "--max-memory=64m")
        user = User(node, "games").grant("deployer", *flags, "--network=proxy", "--secret=token")
        host = f"unix://{user_socket(node.root / ENGINE_API_SOCKET)}"

        def docker(*args: str, stdin: str = "", caller: User = user, error: str = "") -> None:
            result = caller.run("docker", *args, stdin=stdin, DOCKER_HOST=host, HOME=str(home))
            assert bool(error) == bool(result.returncode), result.stderr
            assert error in result.stderr

        def web() -> api.Service:
            request = api.ListServicesRequest(filters={"names": ["blog_web"]})
            return node.call("ListServices", request).services[0]

        login = ("login", "--username=ci", "--password-stdin", image.partition("/")[0])
        operator = User(node, "mail").grant("operator")
        docker(*login, stdin="password", caller=operator, error="requires a deployer grant")
        docker(*login, stdin="wrong", error="401")
        docker(*login, stdin="password")

        deploy = ("stack", "deploy", "--with-registry-auth", "-c-", "blog")
        docker(*deploy, stdin=STACK.format(image=image))
        first = web()
        assert "@sha256:" in first.spec.task.container.image
        tasks = node.wait_running(first.id, 1)
        assert "NoNewPrivs:\t1" in user.output(
            "exec", "blog_web", "busybox", "cat", "/proc/self/status"
        )
        docker(*deploy, stdin=STACK.format(image=image))
        assert (first.spec, tasks) == (web().spec, node.settled(first.id))

        create = ("service", "create", "--detach", "--with-registry-auth", "--name=blog_job")
        create += ("--label=com.docker.stack.namespace=blog", "--user=1000", "--stop-signal=KILL")
        docker(*create, image, "busybox", "sleep", "1000", error="Docker's default bridge")
        docker(*create, "--network=blog_default", image, "busybox", "sleep", "1000")
        node.wait_running("", 2)
        docker("ps", error="requires the admin role")
