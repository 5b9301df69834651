"""The proxy through a restore, and under roles."""

from tests.integration.https.sites import (
    OPTIONS,
    Cluster,
    is_listening,
    single_node,
)
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.unix_users import NAMES, User, open_to_users

URL = "https://shop.internal"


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
