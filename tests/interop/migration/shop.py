"""A Docker swarm with a proxy on the manager, an application, and Redis with a volume and a secret.

Each request increments a counter in Redis, so a response shows that the whole path works and that
no data was lost. The path avoids virtual IPs, for which Docker needs a kernel with IPVS.
"""

import contextlib
import io
import re
import shutil
import subprocess
import tarfile
from collections import Counter
from collections.abc import Iterator, Sequence

import pytest

from tests.interop.migration.servers import Guide, Server, server
from tests.support.network.networks import Host, lan
from tests.support.nodes.cluster import wait
from tests.support.servers.docker_engine import busybox_tar

IMAGE = "127.0.0.1:1/site"
PATH = "/cgi-bin/count"
_RELAY = "[sh, -c, 'trap exit TERM; nc -ll -p 80 -e nc -w 2 tasks.app 80 & wait']"
_TRAEFIK = "[traefik, --providers.swarm, '--entrypoints.web.address=:80']"
_COUNT = rb"""#!/bin/sh
echo
REDISCLI_AUTH=$(cat /run/secrets/password) timeout 2 redis-cli -h tasks.db incr visits
"""
_STACK = """
version: "3.8"
services:
  proxy:
    image: IMAGE
    command: PROXY
    networks: [front]
    ports: [{target: 80, published: 80, mode: host}]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    deploy: {placement: {constraints: [node.role==manager]}}
  app:
    image: IMAGE
    command: [sh, -c, 'trap exit TERM; httpd -f -h /www & wait']
    networks: [front, back]
    ports: ["8080:80"]
    secrets: [password]
    deploy:
      mode: global
      labels:
        traefik.swarm.network: shop_front
        traefik.http.routers.app.rule: PathPrefix(`/`)
        traefik.http.services.app.loadbalancer.server.port: "80"
  db:
    image: IMAGE
    command:
      - sh
      - -c
      - exec redis-server --dir /data --appendonly yes --requirepass "$$(cat /run/secrets/password)"
    networks: [back]
    secrets: [password]
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.labels.disk==ssd]}}
networks:
  front: {}
  back: {ipam: {config: [{subnet: 10.77.0.0/24}]}}
volumes: {data: {}}
secrets: {password: {external: true}}
"""


class Site:
    """The hosts of the swarm, and a client."""

    def __init__(self, hosts: Sequence[Server], client: Host) -> None:
        self.hosts, self.manager, self.client = hosts, hosts[0], client
        self.guide = Guide(*hosts)
        self._visits = 0

    def visit(self, address: str, timeout: int = 5) -> bool:
        """Return whether a request succeeds. Fail if the counter has lost a value."""
        command = self.client.enter(
            "busybox", "timeout", str(timeout), "wget", "-qO-", f"http://{address}{PATH}"
        )
        body = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
        if body.isdecimal():
            assert int(body) > self._visits
            self._visits = int(body)
        return body.isdecimal()

    def wait_serving(self) -> None:
        """Wait until each task runs once and the proxy responds."""
        expected = {"shop_proxy": 1, "shop_app": len(self.hosts), "shop_db": 1, "worker": 1}
        wait(
            lambda: expected == Counter(name for name, _ in self.containers().values()),
            "tasks",
            120,
        )
        wait(lambda: all(self.visit(self.manager.address) for _ in self.hosts), "responses", 120)

    def containers(self) -> dict[str, tuple[str, str]]:
        """Return the service and host of each running container."""
        return {
            container["Id"]: (container["Labels"]["com.docker.swarm.service.name"], host.name)
            for host in self.hosts
            for container in host.engine.api.containers()
        }


@contextlib.contextmanager
def docker_site(size: int, *, traefik: bool = False) -> Iterator[Site]:
    """Run the swarm until the block exits. Without `traefik`, the proxy is a TCP relay."""
    image = _build_image(["redis-server", "redis-cli", *(["traefik"] if traefik else [])])
    with lan() as net, contextlib.ExitStack() as stack:
        hosts = [stack.enter_context(server(net, f"host{n}")) for n in range(1, size + 1)]
        manager, *workers = hosts
        manager.sh(f"docker swarm init --advertise-addr {manager.address}")
        for worker in workers:
            worker.sh(f"docker swarm join --token {manager.engine.token()} {manager.address}:2377")
        for host in hosts:
            host.engine.api.import_image_from_data(image, repository=IMAGE, tag="latest")
        for host in workers or hosts:
            manager.sh(f"docker node update --label-add disk=ssd {host.engine.node_id}")
        manager.sh("docker secret create password -", stdin="sesame")
        text = _STACK.replace("IMAGE", IMAGE).replace("PROXY", _TRAEFIK if traefik else _RELAY)
        manager.sh("docker stack deploy --resolve-image never -c - shop", stdin=text)
        manager.sh(
            f"docker service create -d --constraint node.id=={hosts[-1].engine.node_id}"
            f" --name worker --stop-signal KILL --no-resolve-image {IMAGE} sleep 1d"
        )
        site = Site(hosts, net.host())
        site.wait_serving()
        yield site


def _build_image(programs: Sequence[str]) -> bytes:
    """Add the application, and programs of this host with their libraries, to the busybox image."""
    data, libraries = io.BytesIO(busybox_tar()), set()
    with tarfile.open(fileobj=data, mode="a", dereference=True) as tar:
        for name in programs:
            if (path := shutil.which(name)) is None:
                pytest.skip(f"not installed: {name}")
            tar.add(path, f"bin/{name}")
            linked = subprocess.run(["ldd", path], capture_output=True, text=True, check=False)
            libraries.update(re.findall(r"(/\S+) \(", linked.stdout))
        for library in sorted(libraries):
            tar.add(library)
        script = tarfile.TarInfo(f"www{PATH}")
        script.size, script.mode = len(_COUNT), 0o755
        tar.addfile(script, io.BytesIO(_COUNT))
    return data.getvalue()
