"""Migrate real Docker swarms with the commands of the guide, including its ways back."""

import contextlib
from pathlib import Path

import docker
import pytest

from tests.interop.migration.servers import Server
from tests.interop.migration.shop import IMAGE, Site, docker_site
from tests.support.nodes.cluster import wait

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
    assert "shop_db" in site.manager.sh("swarmd status")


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


def add_special_services(site: Site, runs: Path) -> None:
    """Add services with a local image, a single run per host, and anonymous volumes."""
    manager = site.manager
    runs.touch()

    def create(name, options, image=IMAGE, command="sleep 1d"):
        common = "-d --no-resolve-image --stop-signal KILL"
        manager.sh(f"docker service create {common} --name {name} {options} {image} {command}")

    def wait_running(name):
        command = f"docker service ps --format '{{{{.CurrentState}}}}' {name}"
        wait(lambda: "Running" in manager.sh(command), name)

    manager.sh("docker network create -d overlay --attachable public")
    manager.sh(f"docker tag {IMAGE} {IMAGE}:built")
    create("built", "--network public --constraint node.role==manager", f"{IMAGE}:built")
    wait_running("built")
    manager.sh("docker service update -d --constraint-rm node.role==manager built")
    once = f"--mode global --restart-condition none --mount type=bind,src={runs},dst=/runs"
    create("once", once, command="sh -c 'echo run >>/runs'")
    for host in site.hosts:
        host.sh(f"docker build -t {IMAGE}:db -", stdin=f"FROM {IMAGE}\nVOLUME /data")
        options = f"--network public --constraint node.hostname=={host.name}"
        create(f"db-{host.name}", options, f"{IMAGE}:db")
        wait_running(f"db-{host.name}")
    wait(lambda: manager.sh("docker service ps once").count("Complete") == 2, "the runs")


def test_special_cases_and_the_complete_way_back(tmp_path):
    with docker_site(2) as site:
        guide, (manager, worker) = site.guide, site.hosts
        old_id, runs = worker.engine.node_id, tmp_path / "runs"
        add_special_services(site, runs)
        loss = "would lose its anonymous volume at /data"
        notices, problems = guide.preview().split("problems:")
        assert f"db-host2 {loss}" in notices
        assert f"db-host1 {loss}" in problems
        assert "built: 1 to start on host1 once" in notices
        manager.sh("docker service rm db-host1")
        wait(lambda: "problems" not in guide.preview(), "the removal")
        for line in guide.lines(2, 0, manager):
            if line.startswith("docker swarm join"):
                wait(lambda: "node pair" in manager.sh("swarmctl service ps built"), "the advice")
            manager.sh(line)
        wait(lambda: manager.engine.containers("built"), "the manager's task", 60)

        guide.pair_workers()
        assert f"db-host2 {loss}" in manager.sh("swarmctl network move --all --dry-run", status=1)
        manager.sh("swarmctl service rm db-host2 built")
        guide.move_networks()
        assert "swarmd's socket" in worker.sh(
            f"docker run --network public {IMAGE} true", status=125
        )
        guide.convert_hosts()
        assert_migrated(site)
        for host in site.hosts:
            container = guide.run_container(host, "public", f"{IMAGE} sleep 1d")
            assert host.engine.api.inspect_container(container)["State"]["Running"]
            host.sh(f'eval "$(swarmctl context)"; docker rm -f {container}')
        manager.sh("swarmctl service logs once")

        guide.pair_engines_again()
        guide.move_networks_back()
        guide.unpair_workers()
        assert ["run", "run"] == runs.read_text().split()
        guide.restore_manager()
        manager.sh("docker service rm db-host2 built once")
        guide.rejoin_docker(worker, old_id, "worker")
        site.wait_serving()
