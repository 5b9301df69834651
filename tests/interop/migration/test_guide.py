"""Migrate real Docker swarms with the commands of the guide, including its ways back."""

import contextlib

import docker
import pytest

from tests.interop.migration.servers import Server
from tests.interop.migration.shop import IMAGE, Site, docker_site
from tests.support.cluster import wait

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]


def assert_proxy_sees_cluster(site: Site) -> None:
    """List the services through the Docker socket in the proxy's container, as Traefik does."""
    engine = site.manager.engine
    pid = engine.api.inspect_container(*engine.containers("shop_proxy"))["State"]["Pid"]
    address = f"unix:///proc/{pid}/root/var/run/docker.sock"
    with contextlib.closing(docker.APIClient(address, version="1.41")) as client:
        assert "shop_app" in {service["Spec"]["Name"] for service in client.services()}


def assert_migrated(site: Site) -> None:
    site.wait_serving()
    assert_proxy_sees_cluster(site)
    hostnames = site.manager.sh("swarmctl node ls --format '{{.Hostname}}'").split()
    assert [host.name for host in site.hosts] == hostnames
    for host in site.hosts:
        assert "inactive" == host.engine.api.info()["Swarm"]["LocalNodeState"]
        wait(lambda h=host: site.visit(f"{h.address}:8080"), "the routing mesh")
        assert "Traceback" not in host.log
    assert "Ready to accept connections" in site.manager.sh("swarmctl service logs shop_db")


def leave_vxlan_device(host: Server) -> None:
    """Put a network's device on the host, as Docker does if it exits while removing the network."""
    host.sh(f"""
        for namespace in {host.engine.root}/exec/netns/1-*; do
          nsenter --net="$namespace" ip link delete vxlan0 || true
        done
        ip link add vx-001001-stale type vxlan id 4097 dstport 4789
    """)


def test_one_host():
    with docker_site(1) as site:
        guide, manager = site.guide, site.manager
        assert "shop_proxy: 1 to start on host1\n" in guide.preview()
        guide.replace_manager()
        assert_migrated(site)
        leave_vxlan_device(manager)
        guide.restore_manager()
        site.wait_serving()

        create = "docker service create -d --no-resolve-image --constraint node.role==worker"
        manager.sh(f"{create} --name homeless {IMAGE} true")
        manager.engine.stop()
        command = "swarmd import --state-dir /var/lib/docker/swarm"
        assert "service homeless: no node for 1 task" in manager.sh(command, status=1)
        assert not (manager.state_dir / "certificates/swarm-node.crt").exists()
        assert "imported cluster" in manager.sh(f"{command} --yes")


def test_three_hosts():
    with docker_site(3) as site:
        guide, original = site.guide, site.containers()
        assert "problems" not in guide.preview()
        guide.replace_manager()
        site.wait_serving()
        before = site.containers()
        assert {key for key, (_, host) in original.items() if host != "host1"} < before.keys()
        assert "service shop_db would have no node" in site.manager.sh(
            "swarmctl network move --stack shop", status=1
        )

        site.manager.sh("swarmd restart")
        assert_proxy_sees_cluster(site)
        for step in (guide.pair_workers, guide.unpair_workers, guide.pair_workers):
            step()
            assert before == site.containers()

        for step in (guide.move_networks, guide.move_networks_back, guide.move_networks):
            step()
            site.wait_serving()
        guide.convert_hosts()
        assert_migrated(site)
        assert sorted(original.values()) == sorted(site.containers().values())
