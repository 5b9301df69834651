"""/swarmd-health on a node that loses its managers, but not its clients."""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.state.state_dir import StateDir
from tests.integration.https.sites import APPLICATION, OPTIONS, Cluster, nginx_master
from tests.support.apps.system_python import PYTHON
from tests.support.network.networks import Lan, NetNode
from tests.support.network.two_hosts import sh
from tests.support.nodes.cluster import wait
from tests.support.servers.acme import Client

pytestmark = pytest.mark.timeout(300)
URL = "https://shop.internal"
HEALTH = "http://node/swarmd-health"
CUT_OFF = "no manager and no replica\n"


@contextlib.contextmanager
def worker(net: Lan, cluster: Cluster, name: str) -> Iterator[NetNode]:
    with NetNode(net.host(), f"--hostname={name}", *OPTIONS) as node:
        node.join(cluster.manager.address, cluster.manager.worker_token)
        yield node


def create_site(cluster: Cluster, hostname: str, broken: Path, *nodes: NetNode) -> Client:
    """Run one replica, which cannot start while `broken` exists, and wait until nodes serve it."""
    cluster.ctl("proxy", "enable")
    cluster.ctl(
        *("service", "create", "--name=web", "--auto-port", "--domains=shop.internal"),
        *("--update-monitor=1ms", "--restart-delay=1s", f"--constraint=node.hostname=={hostname}"),
        *("host", "sh", "-c", f'test ! -e {broken} && exec {PYTHON} -c "$0"', APPLICATION),
    )
    for node in nodes:
        cluster.get(URL, node=node)
        cache = StateDir(node.state_dir).proxy_sites
        wait(lambda cache=cache: b"PRIVATE KEY" in cache.read_bytes(), "the cache")
    return cluster.client()


def health(client: Client, node: NetNode) -> str:
    return client.request(node.host.address, HEALTH).text


def restart_agent(client: Client, node: NetNode, expected: str) -> None:
    """Kill the agent, and check each response until the next one has found no manager."""

    def is_back() -> bool:
        assert health(client, node) == expected
        return "no session with the manager" in node.log

    os.kill(node.worker_pid("agent"), signal.SIGKILL)
    node.clear_log()
    wait(is_back, "the next agent")


def test_health_fails_while_the_node_is_cut_off(net: Lan, cluster: Cluster, tmp_path: Path):
    with worker(net, cluster, "edge") as edge:
        client = create_site(cluster, "node1", tmp_path / "broken", edge)
        master = nginx_master(edge)
        nginx_workers = master.children()
        assert health(client, edge) == "ok\n"

        rule = f"ip saddr {cluster.manager.host.address} drop"
        chain = f"chain input {{ type filter hook input priority -500; {rule}; }}"
        sh(edge.host, f"nft 'table ip partition {{ {chain}; }}'")

        assert client.wait(edge.host.address, HEALTH, 503).text == CUT_OFF
        assert health(client, cluster.manager) == "ok\n"
        restart_agent(client, edge, CUT_OFF)

        sh(edge.host, "nft delete table ip partition")

        client.wait(edge.host.address, HEALTH)
        client.wait(edge.host.address, URL)
        assert master.children() == nginx_workers


def test_health_follows_the_replica_without_a_manager(net: Lan, cluster: Cluster, tmp_path: Path):
    broken = tmp_path / "broken"
    with (
        worker(net, cluster, "app") as app,
        worker(net, cluster, "edge") as edge,
        worker(net, cluster, "witness") as witness,
    ):
        client = create_site(cluster, "app", broken, app, edge, witness)

        def has_witness_failed() -> bool:
            assert [health(client, app), health(client, edge)] == ["ok\n", "ok\n"]
            return health(client, witness) == CUT_OFF

        # The witness shows when the other nodes would have failed.
        cluster.manager.kill_all()
        for node in (app, edge):
            restart_agent(client, node, "ok\n")
        sh(witness.host, f"ip route add blackhole {app.host.address}")
        wait(has_witness_failed, "the failure of the node that has lost the replica")

        broken.touch()
        os.kill(json.loads(client.request(edge.host.address, URL).text)["pid"], signal.SIGKILL)
        for node in (app, edge):
            client.wait(node.host.address, HEALTH, 503)

        broken.unlink()
        for node in (app, edge):
            client.wait(node.host.address, HEALTH, seconds=120)
            assert client.request(node.host.address, URL).status == 200


def test_health_fails_from_a_boot_until_there_is_a_quorum(
    net: Lan, cluster: Cluster, tmp_path: Path
):
    with worker(net, cluster, "edge") as edge:
        client = create_site(cluster, "node1", tmp_path / "broken", edge)
        for node in (cluster.manager, edge):
            node.kill_all()
            StateDir(node.state_dir).remove_volatile()

        def has_responded() -> bool:
            with contextlib.suppress(ConnectionError):
                assert health(client, edge) == CUT_OFF
                return True
            return False

        edge.spawn()
        wait(has_responded, "the first response")

        cluster.manager.run()
        client.wait(edge.host.address, HEALTH)
