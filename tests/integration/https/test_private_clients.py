"""A task with a private network reaches ports 80 and 443 of its node only if the proxy has them."""

from pathlib import Path

from tests.integration.https.sites import Cluster, default_nginx, is_listening
from tests.support.nodes.cluster import wait

URL = "https://shop.internal"
REFUSED = "000"


def test_private_task_reaches_the_proxy_and_no_other_server(cluster: Cluster, tmp_path: Path):
    node = cluster.manager

    def status(url: str = "http://shop.internal") -> str:
        curl = ("curl", "-skm20", "-o/dev/null", "-w%{http_code}", "--connect-to")
        return node.ctl_process("exec", "web", *curl, f"::{node.host.address}:", url).stdout

    cluster.create("web", "shop.internal", "--private-network")
    with default_nginx(node.host, tmp_path):
        assert "already listens on port 80" in cluster.fails("proxy", "enable")
        assert status() == REFUSED
    cluster.get(URL)
    wait(lambda: status(URL) == "200", "the task's own site")
    assert status() == "308"

    cluster.ctl("proxy", "disable")
    wait(lambda: not is_listening(node.host, 80), "nginx to stop")
    with default_nginx(node.host, tmp_path):
        wait(lambda: status() == REFUSED, "the port to close")
