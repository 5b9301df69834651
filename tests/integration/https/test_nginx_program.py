"""The host's nginx is updated, too old or obstructed."""

import contextlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from swarmd.system.processes.process_exits import has_exited
from tests.integration.https.sites import OPTIONS, Cluster, default_nginx, nginx_master
from tests.integration.https.visitors import CHAT, Visitors, websocket
from tests.integration.networks.cluster import sh
from tests.interop.net_nodes import restart
from tests.support.apps.system_python import PYTHON, require_modules
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT

URL = "https://shop.internal"


def install_script(node: NetNode, text: str) -> Path:
    """Put an nginx on the node's PATH."""
    node.environment["PATH"] = f"{node.root}:{os.environ['PATH']}"
    (path := node.root / "nginx").write_text(f"#!/bin/bash\n{text}\n")
    path.chmod(0o755)
    return path


def doctor(node: NetNode, check: str = "proxy") -> list[dict[str, str]]:
    result = subprocess.run(
        node.argv("doctor", "--json"),
        env=node.environment,
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    return [finding for finding in json.loads(result.stdout) if finding["check"] == check]


def test_replaced_library_is_loaded_without_an_interruption(net: Lan):
    require_modules("websockets")
    program = shutil.which("nginx")
    library = Path(
        re.search(r"/\S+/libssl\S+", subprocess.check_output(["ldd", program], text=True))[0]
    )
    with NetNode(net.host(), *OPTIONS) as node, contextlib.ExitStack() as stack:
        copy = Path(shutil.copy(library, node.root))
        install_script(node, f'LD_LIBRARY_PATH={node.root} exec -a "$0" {program} "$@"')
        node.start()
        cluster, address = Cluster(node, net.host()), node.host.address
        cluster.ctl("proxy", "enable")
        flags = ("--name=chat", "--auto-port", "--domains=chat.internal", "--update-monitor=1ms")
        cluster.ctl("service", "create", *flags, "host", PYTHON, "-c", CHAT)
        visitors = Visitors(cluster.client(), [address])
        visitors.add("chat.internal", status=426, bodies=[None])
        stack.enter_context(visitors.running())
        root, old = cluster.ctl("proxy", "ca"), []

        for _ in range(2):  # The second time, the first master still has its WebSocket.
            stack.enter_context(websocket(cluster.outside, address, root, "chat.internal"))
            old.extend([master := nginx_master(node), *master.children()])
            Path(shutil.copy(library, node.root / "new")).replace(copy)
            restart(node)  # Otherwise, the check takes up to a minute.
            wait(lambda: nginx_master(node) not in (None, *old), "a new nginx")
            master = nginx_master(node)
            assert str(copy) in {item.path for item in master.memory_maps()}
            assert f"{copy} (deleted)" not in Path(f"/proc/{master.pid}/maps").read_text()

        restart(node)
        cluster.create("web", "shop.internal")
        cluster.get(URL)
        assert nginx_master(node) == master
        stack.close()
        wait(lambda: all(has_exited(process.pid) for process in old), "the old processes to exit")

        # nginx keeps serving if its successor cannot start.
        copy.unlink()
        copy.write_text("damaged")
        restart(node)
        wait(lambda: "failed to switch" in node.swarmd("logs").stdout, "the failure")
        assert cluster.client().request(address, URL).status == 200
        assert any(str(copy) in finding["message"] for finding in doctor(node))


def test_status_and_doctor_name_the_obstacle(net: Lan, tmp_path: Path):
    with NetNode(net.host(), "--hostname=node1", *OPTIONS) as node:
        script = install_script(node, "echo 'nginx version: nginx/1.18.0 (Ubuntu)' >&2")
        node.run()
        cluster, too_old = Cluster(node, net.host()), "nginx 1.18.0, but the proxy needs 1.20"
        assert [finding["severity"] for finding in doctor(node)] == ["skipped"]
        assert "proxy" not in cluster.ctl("status")
        cluster.create("web", "shop.internal")
        for result in (node.swarmd("status", "--check"), node.swarmd("status", "web")):
            assert (result.returncode, "the proxy is not enabled" in result.stdout) == (4, True)

        assert too_old in cluster.fails("proxy", "enable")
        assert too_old in doctor(node)[0]["message"]
        wait(lambda: too_old in node.swarmd("status", "--json").stdout, "the node's problem", 60)
        for result in (node.swarmd("status", "--check"), node.ctl("status", "web")):
            assert result.stdout.startswith("The HTTPS proxy has a problem\n")
            assert (result.returncode, " ".join(result.stdout.split()).count(too_old)) == (4, 1)

        with default_nginx(node.host, tmp_path):
            script.unlink()
            assert "already listens on port 80" in doctor(node)[1]["message"]
        cluster.get(URL)
        wait(lambda: cluster.ctl("status").startswith("No problems"), "the recovery")
        assert f"nginx (PID {nginx_master(node).pid})" in node.swarmd("status", "--all").stdout
        assert [finding["severity"] for finding in doctor(node)] == ["ok", "ok"]

        cluster.ctl("service", "update", "--domains=shop.test", "web")  # No terms are accepted.
        wait(lambda: "Warning: domain shop.test: " in cluster.ctl("status"), "the domain's error")

        sh(node.host, f"ip route add default via {cluster.outside.address}")
        sh(node.host, "iptables -A INPUT -p tcp --dport 443 -j REJECT")
        sh(node.host, doctor(node, "firewall")[0]["fix"])
        assert "80/tcp, 443/tcp" in doctor(node, "firewall")[0]["message"]
