"""The life of a node's nginx: its start, crashes, upgrades, reboots and end."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import psutil

from swarmd.state.state_dir import StateDir
from tests.integration.https.sites import (
    OPTIONS,
    Cluster,
    default_nginx,
    is_listening,
    nginx_master,
    single_node,
)
from tests.support.faults import disks
from tests.support.network.conntrack import remaining_seconds
from tests.support.network.networks import Host, Lan, NetNode
from tests.support.network.two_hosts import SiteNode, sh
from tests.support.nodes.cluster import wait
from workers.agent.networks.proxy.config import TEMPORARY_DIRECTORY

URL = "https://shop.internal"


class NodeWithoutNginx(NetNode):
    """A node that finds nginx only once the test has copied it to its PATH."""

    def __init__(self, host: Host) -> None:
        super().__init__(host, "--hostname=node2", *OPTIONS)
        self.environment["PATH"] = f"{self.root}:{os.environ['PATH']}"

    def argv(self, command: str = "run", *options: str) -> list[str]:
        hide = f'mount --bind /dev/null {shutil.which("nginx")} && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", hide, "sh", *super().argv(command, *options)]

    def install_nginx(self) -> None:
        Path(shutil.copy(shutil.which("nginx"), self.root / "new")).replace(self.root / "nginx")


def test_node_without_nginx_or_a_free_port(net: Lan, cluster: Cluster, tmp_path: Path):
    with NodeWithoutNginx(net.host()) as worker:
        worker.environment |= {
            "SWARMD_JOIN_ADDR": cluster.manager.address,
            "SWARMD_JOIN_TOKEN": cluster.manager.worker_token,
        }
        worker.start()
        cluster.create("web", "shop.internal")

        assert "node2: nginx 1.20 or later is not installed: run" in cluster.fails(
            "proxy", "enable"
        )
        cluster.get(URL)
        with default_nginx(worker.host, tmp_path):
            worker.install_nginx()
            error = cluster.wait_error("shop.internal", "already listens on port 80")
            assert "systemctl disable --now nginx" in error
        cluster.get(URL, node=worker)

        # A security update of nginx takes effect without a restart.
        old = nginx_master(worker)
        worker.install_nginx()
        assert worker.swarmd("restart").returncode == 0
        wait(lambda: nginx_master(worker) not in (None, old), "the new nginx")
        wait(lambda: not old.is_running() or old.status() == psutil.STATUS_ZOMBIE, "the old nginx")
        cluster.ctl("service", "update", "--domains=shop.internal,new.internal", "web")
        cluster.get("https://new.internal", node=worker)

        # A node that is not selected keeps no keys.
        cache = StateDir(worker.state_dir).proxy_sites
        wait(lambda: b"PRIVATE KEY" in cache.read_bytes(), "the cache")
        output = cluster.ctl("proxy", "enable", "--constraint=node.hostname==node1")
        assert output == "The proxy runs on node1\n"
        wait(lambda: b"PRIVATE KEY" not in cache.read_bytes(), "the keys to be deleted")
        assert not is_listening(worker.host, 443)


def test_node_serves_after_a_boot_without_a_manager(net: Lan, cluster: Cluster):
    with NetNode(net.host(), "--hostname=node2", *OPTIONS) as worker:
        worker.join(cluster.manager.address, cluster.manager.worker_token)
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal", "--mode=global")
        client, certificate = cluster.client(), cluster.get(URL, node=worker).certificate
        cache = StateDir(worker.state_dir).proxy_sites
        wait(lambda: b"PRIVATE KEY" in cache.read_bytes(), "the cache")
        assert cache.stat().st_mode & 0o077 == 0
        for node in (cluster.manager, worker):
            node.kill_all()
            StateDir(node.state_dir).remove_volatile()
        assert not is_listening(worker.host, 443)

        worker.run()

        assert client.wait(worker.host.address, URL).certificate == certificate


def test_crashed_nginx_is_restarted_and_ends_with_the_tasks(cluster: Cluster):
    node = cluster.manager
    cluster.ctl("proxy", "enable")
    cluster.create("web", "shop.internal")
    cluster.get(URL)
    master = nginx_master(node)
    assert {worker.username() for worker in master.children()} == {"swarmd-proxy"}

    master.kill()

    wait(lambda: nginx_master(node) not in (None, master), "a new nginx")
    cluster.ctl("service", "update", "--domains=new.internal", "web")
    cluster.get("https://new.internal")
    cluster.ctl("proxy", "disable")
    wait(lambda: not is_listening(node.host, 443), "nginx to stop")
    cluster.ctl("proxy", "enable")
    client = cluster.client()
    os.kill(node.pid, signal.SIGTERM)
    node.wait_exit()
    assert client.request(node.host.address, "https://new.internal").status == 200
    result = subprocess.run(node.argv("stop", "--tasks"), capture_output=True, check=False)
    assert result.returncode == 0, result.stderr
    assert not is_listening(node.host, 443)


def test_full_disk_blocks_no_new_certificate(net: Lan, cluster: Cluster):
    with disks.tmpfs_mounts() as mount, NetNode(net.host(), *OPTIONS) as worker:
        disk = mount("size=20m")
        worker.state_dir = disk / "state"
        worker.join(cluster.manager.address, cluster.manager.worker_token)
        cluster.ctl("proxy", "enable")
        ballast = disks.fill(disk)

        cluster.create("web", "shop.internal", "--constraint=node.role==manager")

        cluster.get(URL, node=worker)
        assert cluster.client().request(worker.host.address, URL, bytes(100_000)).status == 200
        ballast.unlink()
        cache = StateDir(worker.state_dir).proxy_sites
        wait(lambda: b"PRIVATE KEY" in cache.read_bytes(), "the cache")


def test_site_follows_a_release_while_its_agent_is_down(net: Lan, cluster: Cluster):
    with NetNode(net.host(), *OPTIONS) as worker:
        worker.join(cluster.manager.address, cluster.manager.worker_token)
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal", "--replicas=2", "--constraint=node.role==manager")
        client, address = cluster.client(), worker.host.address
        old = cluster.get(URL, node=worker).text
        os.kill(worker.pid, signal.SIGTERM)
        worker.wait_exit()

        cluster.ctl("service", "restart", "web")

        pids = {json.loads(client.request(address, URL).text)["pid"] for _ in range(10)}
        assert len(pids - {json.loads(old)["pid"]}) == 2


def test_responses_are_not_buffered_on_a_small_disk(net: Lan):
    TEMPORARY_DIRECTORY.mkdir(exist_ok=True)
    mount = ("mount", "-t", "tmpfs", "tmpfs", str(TEMPORARY_DIRECTORY), "-o")
    with contextlib.ExitStack() as stack:
        subprocess.run([*mount, "size=2g"], check=True)
        stack.callback(subprocess.run, ["umount", "-l", TEMPORARY_DIRECTORY], check=True)
        cluster = stack.enter_context(single_node(net))
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal")
        workers = nginx_master(cluster.manager).children()

        subprocess.run([*mount, "remount,size=1m"], check=True)

        wait(lambda: not any(worker.is_running() for worker in workers), "the reload")
        assert len(cluster.get(f"{URL}/large").text) > 60 << 20


def test_host_without_conntrack_timeouts(net: Lan):
    with SiteNode(net.host()) as node, node.refusing_rules("ct timeout"):
        node.run()
        cluster = Cluster(node, net.host())
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal")
        cluster.ctl("service", "restart", "web")
        cluster.get(URL)
        assert node.problems() == ""
        assert node.log.count("failed to set conntrack timeouts") == 1


def test_conntrack_timeouts_are_restored_and_removed(cluster: Cluster):
    def has_table() -> bool:
        return "swarmd-timeouts" in sh(cluster.manager.host, "nft list tables")

    cluster.ctl("proxy", "enable")
    for remove in (
        lambda: cluster.ctl("service", "rm", "web"),
        lambda: cluster.manager.swarmd("leave", "--force"),
    ):
        cluster.create("web", "shop.internal")
        wait(has_table, "the table")
        sh(cluster.manager.host, "nft delete table swarmd-timeouts")
        wait(has_table, "the restored table")
        remove()
        wait(lambda: not has_table(), "the removal")


def test_conntrack_entry_outlasts_a_protected_time_wait_socket(cluster: Cluster):
    def has_long_timeout() -> bool:
        cluster.get(URL)
        entries = remaining_seconds(host, "-d 127.93.0.1 --state TIME_WAIT")
        return any(60 < seconds <= 70 for seconds in entries)

    sh(host := cluster.manager.host, "echo 1 >/proc/sys/net/ipv4/tcp_rfc1337")
    cluster.ctl("proxy", "enable")
    cluster.create("web", "shop.internal")
    wait(has_long_timeout, "the entry", 30)
