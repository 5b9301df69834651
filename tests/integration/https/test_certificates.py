"""Failures of the ACME validation: their advice, their alerts, and the stored backoff."""

import json
import os
import signal
import subprocess
from pathlib import Path

from tests.integration.https.sites import Cluster
from tests.support.apps.system_python import PYTHON
from tests.support.manual.advice import follow
from tests.support.network.networks import Lan
from tests.support.nodes.cluster import wait
from tests.support.servers.acme import Client, pebble


def test_each_failure_names_its_fix(net: Lan, cluster: Cluster):
    address, other = cluster.manager.host.address, net.host()
    command = other.enter(PYTHON, "-m", "http.server", "--directory=/nonexistent", "80")
    with pebble(net.host()) as ca, subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            Client(cluster.outside, ca.root).wait(other.address, "http://other.test", 404)
            ca.set_addresses("good.test", address)
            ca.set_addresses("closed.test", cluster.outside.address)
            ca.set_addresses("other.test", other.address)
            cluster.create("web", "good.test,closed.test,other.test,missing.test")
            cluster.ctl(
                "proxy", "enable", *(flag for flag in ca.options if flag != "--accept-terms")
            )
            error = cluster.wait_error("good.test", "--accept-terms")
            assert "POST /sign-me-up" not in ca.log

            follow(cluster.manager, error, "swarmctl proxy enable --accept-terms")

            Client(cluster.outside, ca.root).wait(address, "https://good.test")
            cluster.wait_error("closed.test", "that the firewall allows the port")
            cluster.wait_error("other.test", "another server answered on port 80")
            assert "next attempt in" in cluster.wait_error("missing.test", "A and AAAA records")
        finally:
            server.kill()
        before = cluster.domains()
        assert before["good.test"]["Error"] == ""
        assert before["good.test"]["Service"] == "web"

        # Neither a new leader nor a new deployment may use up the CA's limits.
        manager = cluster.manager.worker_pid("manager")
        os.kill(manager, signal.SIGKILL)
        cluster.manager.wait_ready(without=manager)
        cluster.ctl("service", "rm", "web")
        ca.set_addresses("last.test", address)
        cluster.create("web", "good.test,closed.test,other.test,missing.test,last.test")
        Client(cluster.outside, ca.root).wait(address, "https://last.test")
        after = cluster.domains()
        assert ca.issued == 2
        assert after["good.test"]["Expires"] == before["good.test"]["Expires"]
        assert after["missing.test"]["NextAttempt"] >= before["missing.test"]["NextAttempt"] != ""
        assert "PRIVATE KEY" not in cluster.manager.log


def test_failing_renewal_alerts_before_the_expiry(net: Lan, cluster: Cluster, tmp_path: Path):
    address, alerts = cluster.manager.host.address, tmp_path / "alerts"
    alerts.touch()
    cluster.ctl("cluster", "update", f"--alert-command=(cat; echo) >> {alerts}")

    def wait_alert(event: str) -> dict[str, str]:
        wait(lambda: f'"{event}"' in alerts.read_text(), event, 60)
        return next(json.loads(line) for line in alerts.read_text().split("\n") if event in line)

    with pebble(net.host(), lifetime=24) as ca:
        ca.set_addresses("shop.test", address)
        cluster.ctl("proxy", "enable", *ca.options)
        cluster.create("web", "shop.test")
        client = Client(cluster.outside, ca.root)
        first = client.wait(address, "https://shop.test").certificate
        ca.set_addresses("shop.test", cluster.outside.address)

        message = wait_alert("domain.failed")["text"]

        assert "shop.test has a certificate that expires within a day" in message
        assert "port 80" in message
        ca.set_addresses("shop.test", address)
        wait_alert("domain.recovered")
        wait(lambda: client.wait(address, "https://shop.test").certificate != first, "a renewal")


def test_unusable_directory(net: Lan, cluster: Cluster):
    with pebble(net.host()) as ca:
        cluster.create("web", "shop.test")
        for url, options, advice in (
            (ca.directory_url, (), "pass the CA's root with --acme-ca"),
            (f"{ca.directory_url}x", (f"--acme-ca={ca.ca_file}",), "an ACME directory"),
            (f"https://{cluster.outside.address}/", (), "allow outgoing HTTPS"),
        ):
            cluster.ctl("proxy", "enable", "--accept-terms", f"--acme-directory={url}", *options)
            cluster.wait_error("shop.test", advice)

        cluster.ctl("proxy", "enable", f"--acme-directory={ca.directory_url}")

        cluster.wait_error("shop.test", "--accept-terms")
