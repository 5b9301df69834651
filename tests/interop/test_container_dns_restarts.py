"""A container's name resolution across an upgrade and each kind of restart."""

import json
import os
import signal
import socket
import subprocess
from contextlib import ExitStack, suppress

import dns.exception
import dns.message
import dns.query
import pytest

from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import ctl
from tests.support.network.dns_peers import EXTERNAL_NAME, call_in, query, upstream
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.servers.docker_engine import IMAGE
from tests.support.versions.releases import UpgradableNode, install_release

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]
ANSWER = "10.9.9.9"


class Worker(DockerBackedNode, UpgradableNode):
    def container_pid(self):
        found = map(self.engine.api.inspect_container, self.engine.containers("db"))
        return next((container["State"]["Pid"] for container in found), 0)

    @property
    def namespace(self):
        return f"/proc/{self.container_pid()}/ns/net"

    def in_container(self, script):
        return self.engine.docker("exec", self.container("db"), "sh", "-c", script)

    def stop(self):
        assert 0 == self.swarmd("stop").returncode
        self.wait_exit()


@pytest.fixture
def cluster():
    """Provide a manager without an engine, and a worker that is not started."""
    with lan() as net, docker_host(net) as engine, ExitStack() as stack:
        engine.api.tag("busybox", IMAGE)
        manager = stack.enter_context(NetNode(host := net.host()))
        stack.enter_context(upstream(f"/run/netns/{host.name}", host.address, ANSWER))
        manager.environment["SWARMD_NETWORKS"] = "auto"
        manager.run()
        yield manager, stack.enter_context(Worker(engine))


def deploy(manager, worker):
    """Run a service whose hostname is its name, and return its virtual IP."""
    worker.join(manager.address, manager.worker_token)
    network = ctl(manager, "network", "create", "back").strip()
    flags = ("--name=db", "--hostname=db", "--network=back", "-p8080:80", "--restart-delay=1s")
    flags += (f"--dns={manager.host.address}", "--stop-signal=SIGKILL", "--detach")
    manager.wait_running(
        ctl(manager, "service", "create", *flags, IMAGE, "sleep", "1000").strip(), 1
    )
    (service,) = json.loads(ctl(manager, "service", "inspect", "--format=json", "db"))
    vips = {vip["NetworkID"]: vip["Addr"] for vip in service["Endpoint"]["VirtualIPs"]}
    return vips[network].partition("/")[0]


def wait_resolves(worker, vip):
    def resolves():
        with suppress(dns.exception.Timeout):  # the server is starting
            return [vip] == query(worker.namespace, "db", seconds=2)

    wait(resolves, "the virtual IP")
    assert [ANSWER] == query(worker.namespace, EXTERNAL_NAME)


def test_names_survive_restarts(cluster):
    manager, worker = cluster
    worker.use(install_release(ROOT, worker.root / "new"))
    vip = deploy(manager, worker)
    wait_resolves(worker, vip)
    hosts = worker.in_container("cat /etc/hosts; echo 10.1.1.1 added >>/etc/hosts")

    worker.stop()  # the standby server responds
    wait_resolves(worker, vip)
    worker.run()
    wait_resolves(worker, vip)
    assert "added" in worker.in_container("cat /etc/hosts")

    manager.kill_all()
    pid = worker.container_pid()
    os.kill(pid, signal.SIGKILL)
    wait(lambda: worker.container_pid() not in (0, pid), "a restart without a manager", 90)
    wait_resolves(worker, vip)
    assert hosts == worker.in_container("cat /etc/hosts")
    assert_loopback_is_private(worker)


def assert_loopback_is_private(worker):
    """Send one datagram to the container's loopback address, and then one to its own address."""
    address = worker.in_container("hostname -i").strip()
    script = f"""set -e; set -- $(ip route get {address})
        sysctl -qw net.ipv4.conf.$3.route_localnet=1
        ip route add 127.9.9.9 via {address} dev $3 table local"""
    subprocess.run(worker.host.enter("sh", "-c", script), check=True)
    kind = (socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
    host = f"/run/netns/{worker.host.name}"
    with call_in(worker.namespace, *kind) as server, call_in(host, *kind) as client:
        server.bind(("", 7000))
        server.settimeout(30)
        for target in ("127.9.9.9", address):
            client.sendto(target.encode(), (target, 7000))
        assert address == server.recv(100).decode()
