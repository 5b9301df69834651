"""The manual's recipes give the same site on every node, wherever the replicas are."""

import contextlib
import glob
import os
import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.integration.https.sites import OPTIONS, Cluster, include
from tests.support.manual.doc_page import DocPage
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT

URL = "https://shop.internal"
PHP_FILES = ("/usr/sbin/php-fpm[0-9]*", "/usr/lib/php/*/pdo_mysql.so", "/usr/sbin/mariadbd")
PROBE = """<?php
session_start();
$names = ['HTTPS', 'HTTP_HOST', 'REMOTE_ADDR'];
echo $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1;
foreach ($names as $name) echo " $_SERVER[$name]";
"""


@pytest.fixture(autouse=True)
def proxy(cluster: Cluster) -> None:
    cluster.manager.root.chmod(0o711)
    cluster.ctl("proxy", "enable")


@contextlib.contextmanager
def added_node(net: Lan, cluster: Cluster) -> Iterator[NetNode]:
    with NetNode(net.host(), "--hostname=node2", *OPTIONS) as node:
        node.root.chmod(0o711)
        node.join(cluster.manager.address, cluster.manager.worker_token)
        yield node


def deploy(cluster: Cluster, directory: Path, stack: str) -> None:
    stack = re.sub(r"user: (shop|mysql)", "user: nobody", stack)
    (path := directory / "compose.yml").write_text(
        re.sub(r"shop\.(localhost|example\.com)", "shop.internal", stack)
    )
    cluster.ctl("stack", "deploy", "--detach=false", "--timeout=180s", "-c", str(path), "shop")


def test_static_files(net: Lan, cluster: Cluster, tmp_path: Path):
    stack, config = DocPage("features/https.md").blocks("Serve static files")
    (static := tmp_path / "app/static").mkdir(parents=True)
    (tmp_path / "app/static.conf").write_text(config)
    (static / "site.css").write_text("one")
    deploy(cluster, tmp_path, stack)

    with added_node(net, cluster) as worker:
        response = cluster.get(f"{URL}/static/site.css", node=worker)
        assert (response.text, response.headers["Content-Type"]) == ("one", "text/css")
        cluster.get(f"{URL}/static/../static.conf", 404, worker)
        cluster.ctl("node", "update", "--availability=drain", "node1")
        (static / "site.css").write_text("two")
        deploy(cluster, tmp_path, stack)
        for node in (cluster.manager, worker):
            assert cluster.get(f"{URL}/static/site.css", node=node).text == "two"


def test_directory_that_a_node_lacks_is_reported(net: Lan, cluster: Cluster, tmp_path: Path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/a.css").write_text("one")
    link = ArtifactDirs(StateDir(cluster.manager.state_dir)).current / "web"
    path, rules = tmp_path / "site.conf", f"location /a.css {{ root {link}; }}"
    cluster.create("web", "other.internal", f"--artifact={tmp_path}/app", "--user=nobody")
    wait(link.exists, "the link")
    assert "not accessible to the user swarmd-proxy" in include(cluster, path, rules).stderr
    cluster.ctl("service", "update", "--user=root", "web")
    wait(lambda: link.stat().st_uid == os.getuid(), "the new release")
    assert include(cluster, path, rules).returncode == 0
    # nginx starts its new workers 100 ms before it stops the old ones, which ask the service.
    wait(lambda: cluster.get("https://other.internal/a.css").text == "one", "a new worker")

    with added_node(net, cluster):
        cluster.ctl("service", "update", "--constraint-add=node.hostname==node2", "web")
        cluster.wait_error("other.internal", f"{link}, which does not exist on this node")
        cluster.get("https://other.internal/a.css", 404)
        cluster.get("https://other.internal/")
        rules = rules.replace("}", "try_files $uri @service; }")
        rules += "location @service { proxy_pass http://$swarmd_service; }"
        assert include(cluster, path, rules).returncode == 0
        assert "pid" in cluster.get("https://other.internal/a.css").text


@pytest.mark.parametrize(
    "rule", ["location /a.css {{ root {}; }}", "location /a {{ alias {}/a.css; }}"]
)
def test_path_that_the_proxy_cannot_read_is_refused(cluster: Cluster, tmp_path: Path, rule):
    cluster.create("web", "other.internal")
    path, rule = tmp_path / "site.conf", rule.format(directory := cluster.manager.root / "files")
    assert "does not exist" in include(cluster, path, rule).stderr
    directory.mkdir(mode=0o700)
    (directory / "a.css").write_text("one")
    assert "not accessible" in include(cluster, path, rule).stderr
    directory.chmod(0o711)
    assert include(cluster, path, rule).returncode == 0
    assert cluster.get(f"https://other.internal{rule.split()[1]}").text == "one"


def test_missing_socket_is_refused(cluster: Cluster, tmp_path: Path):
    cluster.create("web", "other.internal")
    rule = f"location ~ [.]php$ {{ fastcgi_pass unix:{tmp_path}/php.sock; }}"
    assert "php.sock, which does not exist" in include(cluster, tmp_path / "site.conf", rule).stderr


def upload(cluster: Cluster, node: NetNode, content: str) -> str:
    """Upload a file, and return its URL."""
    header = f'Content-Disposition: form-data; name="file"; filename="{len(content)}"'
    body = f"--X\r\n{header}\r\n\r\n{content}\r\n--X--\r\n".encode()
    headers = {"Content-Type": "multipart/form-data; boundary=X"}
    page = cluster.client().request(node.host.address, URL, body, headers).text
    (path,) = re.findall(rf'href="(/uploads/\w+)">{len(content)}<', page)
    return URL + path


@pytest.mark.skipif(not all(map(glob.glob, PHP_FILES)), reason="not installed: php-fpm, MariaDB")
def test_php_site(net: Lan, cluster: Cluster, tmp_path: Path):
    project = shutil.copytree(ROOT / "docs/examples/php-site", tmp_path / "shop")
    stack = (project / "compose.yml").read_text()
    (project / "app/public/probe.php").write_text(PROBE)
    (tmp_path / "password").write_text("secret\n")
    cluster.ctl("secret", "create", "shop-db", str(tmp_path / "password"))
    deploy(cluster, project, stack)

    with added_node(net, cluster) as worker:
        response = cluster.get(f"{URL}/probe.php", node=worker)
        assert response.text == f"1 on shop.internal {cluster.outside.address}"
        session = {"Cookie": response.headers["Set-Cookie"].partition(";")[0]}
        large = upload(cluster, worker, content := "x" * (100 << 20))
        assert cluster.get("https://shop.internal/static", 301).headers["Location"] == "/static/"
        cluster.ctl("exec", "shop_web", "cp", "public/probe.php", "public/uploads/a.php")
        assert cluster.get(f"{URL}/uploads/a.php").text == PROBE

        for name in ("shop_files.1", "shop_db.1"):
            cluster.ctl("data", "move", name, "node2")
        (client := cluster.client()).wait(worker.host.address, URL, 200)
        (project / "app/public/static/site.css").write_text("two")
        with ThreadPoolExecutor() as pool:
            deployment = pool.submit(deploy, cluster, project, stack)
            while not deployment.done():
                assert client.request(worker.host.address, URL).status == 200
            deployment.result()

        for count, node in enumerate((cluster.manager, worker), 2):
            assert cluster.get(f"{URL}/static/site.css", node=node).text == "two"
            assert large.removeprefix(URL) in cluster.get(f"{URL}/any/route", node=node).text
            assert len(cluster.get(large, node=node).text) == len(content)
            response = cluster.client().request(
                node.host.address, f"{URL}/probe.php", None, session
            )
            assert response.text.startswith(f"{count} ")
