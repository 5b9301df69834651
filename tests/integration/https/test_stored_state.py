"""The proxy through an upgrade from 0.4.0, a rollback and a restore, and under roles."""

import json

from tests.integration.https.sites import (
    OPTIONS,
    Cluster,
    include,
    is_listening,
    nginx_master,
    single_node,
)
from tests.interop.net_nodes import UpgradableNetNode
from tests.support.consistency.quorum import join_environment
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.cluster import wait
from tests.support.nodes.unix_users import NAMES, User, open_to_users
from tests.support.paths import ROOT
from tests.support.servers.acme import Client, pebble
from tests.support.versions.releases import RELEASES, check_out, install_release, switch_release

URL = "https://shop.internal"


def test_upgrade_and_rollback(net: Lan):
    with (
        UpgradableNetNode(net.host(), "--hostname=node1", *OPTIONS) as manager,
        UpgradableNetNode(net.host(), "--hostname=node2", *OPTIONS) as worker,
    ):
        old = install_release(check_out("0b20e5c0", manager.root / "source"), manager.root / "old")
        new, cluster = install_release(ROOT, manager.root / "new"), Cluster(manager, net.host())
        for node in (manager, worker):
            node.use(old)
        manager.start()
        worker.join(manager.address, manager.worker_token)
        switch_release(manager, new)

        assert "node2: upgrade swarmd to 0.5.0" in cluster.fails("proxy", "enable")
        cluster.create("web", "shop.internal", "--constraint=node.role==worker")
        certificate = cluster.get(URL).certificate

        cluster.ctl("service", "rm", "web")
        cluster.ctl("proxy", "disable")
        switch_release(manager, old)
        assert "proxy" not in cluster.ctl("secret", "ls")
        switch_release(manager, new)
        cluster.ctl("proxy", "enable", "--constraint=node.role==manager")
        cluster.create("web", "shop.internal")
        assert cluster.get(URL).certificate == certificate


def test_sites_are_served_while_nodes_run_0_5_0(net: Lan, tmp_path):
    with (
        UpgradableNetNode(net.host(), "--hostname=node1", *OPTIONS) as manager,
        UpgradableNetNode(net.host(), "--hostname=node2", *OPTIONS) as worker,
    ):
        old = install_release(
            check_out(RELEASES["0.5.0"], manager.root / "source"), manager.root / "old"
        )
        new, cluster = install_release(ROOT, manager.root / "new"), Cluster(manager, net.host())
        for node in (manager, worker):
            node.use(old)
        manager.start()
        worker.environment |= join_environment(manager) | {
            "SWARMD_JOIN_TOKEN": manager.worker_token
        }
        worker.start()
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal", "--replicas=4")
        assert include(cluster, tmp_path / "http.conf", "gzip on;", domain="").returncode == 0
        client = cluster.client()

        def check_sites() -> None:
            cluster.ctl("proxy", "enable")  # Each node has then loaded its configuration.
            for node in (manager, worker):
                cluster.get(URL, node=node)
                replies = [client.request(node.host.address, URL).text for _ in range(40)]
                assert len({json.loads(reply)["pid"] for reply in replies}) == 4
            assert not cluster.domains()["shop.internal"]["Error"]

        for node, release in ((worker, new), (manager, new), (worker, old)):
            switch_release(node, release)
            check_sites()
        for command in (
            ("service", "update", "--domains=shop.internal/api", "web"),
            ("service", "update", "--domain-affinity", "web"),
            ("proxy", "enable", "--proxy-protocol", "--trusted-proxy=192.0.2.1"),
        ):
            assert "needs swarmd 0.6.0 on every node: upgrade node2" in cluster.fails(*command)


def test_upgrade_from_0_6_0_ends_the_reuse_of_connections(net: Lan, tmp_path):
    with (
        UpgradableNetNode(net.host(), "--hostname=node1", *OPTIONS) as manager,
        UpgradableNetNode(net.host(), "--hostname=node2", *OPTIONS) as worker,
    ):
        source = check_out(RELEASES["0.6.0"], manager.root / "source")
        old, cluster = install_release(source, manager.root / "old"), Cluster(manager, net.host())
        for node in (manager, worker):
            node.use(old)
        manager.start()
        cluster.ctl("proxy", "enable")  # The nodes share /etc, so only one may create the user.
        worker.environment |= join_environment(manager)
        worker.environment["SWARMD_JOIN_TOKEN"] = manager.worker_token
        worker.start()
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal", "--replicas=2")
        client, master = cluster.client(), nginx_master(worker)

        def connection_headers(node: NetNode) -> list[str | None]:
            """Return the header that each replica receives from a node's proxy."""
            replies = (json.loads(client.wait(node.host.address, URL).text) for _ in range(10))
            return list({reply["pid"]: reply.get("Connection") for reply in replies}.values())

        wait(lambda: connection_headers(worker) == [None] * 2, "both replicas")
        # This release accepts lines that the current one refuses, and sends Host twice.
        (path := tmp_path / "site.conf").write_text("proxy_connect_timeout 9; add_header X-A 1;")
        cluster.ctl("proxy", "include", "--domain=shop.internal", str(path))
        path.write_text("proxy_set_header Host $host;")
        assert "upgrade node1, node2" in NetNode.ctl(manager, "proxy", "include", str(path)).stderr
        switch_release(worker, install_release(ROOT, manager.root / "new"))
        wait(lambda: connection_headers(worker) == ["close"] * 2, "the new configuration")
        assert nginx_master(worker) == master
        assert cluster.get(URL, node=worker).headers["X-A"] == "1"
        wait(lambda: connection_headers(manager) == [None] * 2, "the old proxy")


def test_failed_name_of_an_older_manager(net: Lan):
    with pebble(net.host()) as ca, UpgradableNetNode(net.host(), *OPTIONS) as node:
        old = install_release(check_out(RELEASES["0.5.0"], node.root / "source"), node.root / "old")
        new, cluster = install_release(ROOT, node.root / "new"), Cluster(node, net.host())
        node.use(old)
        node.start()
        cluster.ctl("proxy", "enable", *ca.options)
        cluster.create("web", "shop.internal,shop.test")
        output = NetNode.ctl(node, "service", "update", "web").stderr  # the current client
        assert f"Serving {URL}\nWarning: https://shop.test has no valid certificate" in output
        output = NetNode.ctl(node, "domain", "renew", "shop.test").stderr
        assert "upgrade all managers to 0.6.0" in output

        switch_release(node, new)
        temporary = cluster.get("https://shop.test").certificate
        switch_release(node, old)
        assert cluster.domains()["shop.test"]["Expires"] == ""
        switch_release(node, new)

        assert cluster.get("https://shop.test").certificate == temporary
        ca.set_addresses("shop.test", node.host.address)
        cluster.ctl("domain", "renew", "shop.test")
        Client(cluster.outside, ca.root).wait(node.host.address, "https://shop.test")


def test_restore_keeps_the_certificates(net: Lan, tmp_path):
    (tmp_path / "pass").write_text("correct horse battery staple")
    backup = (f"--passphrase-file={tmp_path}/pass", f"{tmp_path}/backup")
    with single_node(net) as cluster:
        cluster.ctl("proxy", "enable")
        cluster.create("web", "shop.internal")
        certificate, client = cluster.get(URL).certificate, cluster.client()
        cluster.ctl("backup", *backup)

    with NetNode(net.host(), *OPTIONS) as node:
        result = node.swarmd("restore", "--force", *backup)
        assert result.returncode == 0, result.stderr
        node.run()

        assert client.wait(node.host.address, URL).certificate == certificate
        result = node.swarmd("leave", "--force")
        assert result.returncode == 0, result.stderr
        assert not is_listening(node.host, 443)


def test_deployer_sees_only_its_domains_and_sets_no_include(net: Lan):
    with NetNode(net.host(), *OPTIONS) as node:
        open_to_users(node)
        node.run()
        cluster = Cluster(node, net.host())
        cluster.ctl("proxy", "enable")
        for stack in ("shop", "blog"):
            label = f"--label=com.docker.stack.namespace={stack}"
            cluster.create(f"{stack}_web", f"{stack}.internal", label)
        user = User(node, NAMES[0]).grant(
            "deployer",
            "--stack=shop",
            "--domain=shop.internal",
            "--run-as=nobody",
            "--no-private-network",
        )

        assert user.output("domain", "ls", "--format={{.Domain}}") == "shop.internal\n"
        assert "BEGIN CERTIFICATE" in user.output("proxy", "ca")
        for command in (("include", "--domain=shop.internal", "-"), ("include",), ("disable",)):
            assert "admin" in user.ctl("proxy", *command, stdin="root /;").stderr

        viewer = User(node, NAMES[1]).grant("viewer")
        for caller, name in ((viewer, "shop.internal"), (user, "blog.internal")):
            assert "permission denied" in caller.ctl("domain", "renew", name).stderr
        before = cluster.get(URL).certificate
        user.output("domain", "renew", "shop.internal")
        assert cluster.get(URL).certificate != before
        assert "renew domain shop.internal" in cluster.ctl("explain", "shop_web")
