"""A real node sends alerts to a real Alertmanager, and through the manual's `curl` command."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.servers.webhook import Webhook, webhook

pytestmark = pytest.mark.timeout(300)


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(shutil.which(program) is None, reason=f"not installed: {program}")


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


class Alertmanager:
    """An Alertmanager that forwards each alert to `receiver` without delay."""

    def __init__(self, directory: Path, receiver: Webhook) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.url = f"http://{self.address}/api/v2/alerts"
        self._directory, self._receiver = directory, receiver
        config = {
            "route": {
                "receiver": "test",
                "group_by": ["..."],
                "group_wait": "0s",
                "group_interval": "1s",
            },
            "receivers": [
                {"name": "test", "webhook_configs": [{"url": f"http://{receiver.address}"}]}
            ],
        }
        (directory / "alertmanager.yml").write_text(json.dumps(config))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        command = [
            *("prometheus-alertmanager", "--config.file=alertmanager.yml", "--storage.path=data"),
            *(f"--web.listen-address={self.address}", "--cluster.listen-address="),
        ]
        with subprocess.Popen(command, cwd=self._directory) as process:
            try:
                wait(lambda: self.active() is not None, "Alertmanager to listen")
                yield
            finally:
                process.kill()

    def active(self) -> list[dict[str, Any]] | None:
        try:
            with urlopen(self.url, timeout=60) as response:
                return json.load(response)
        except OSError:
            return None

    def notified(self, name: str, status: str = "firing") -> list[dict[str, Any]]:
        return [
            alert
            for notification in self._receiver.accepted
            for alert in notification["alerts"]
            if (alert["labels"]["alertname"], alert["status"]) == (name, status)
        ]


@pytest.fixture
def alertmanager(tmp_path: Path) -> Iterator[Alertmanager]:
    with webhook() as receiver:
        yield Alertmanager(tmp_path, receiver)


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://") as node:
        node.run()
        yield node


def configure(node: RealNode, url: str = "", name: str = "", command: str = "") -> None:
    flags = (f"--alert-webhook={url}", f"--alert-format={name}", f"--alert-command={command}")
    ctl(node, "cluster", "update", "--alert-interval=2s", *flags)


@needs("prometheus-alertmanager")
def test_refusal_shows_the_reason_and_the_fix(node, alertmanager):
    with alertmanager.running():
        configure(node, f"http://{alertmanager.address}", "alertmanager")
        assert node.ctl("alert", "test").stderr == (
            "webhook: failed: HTTP status 405: Method Not Allowed;"
            " with --alert-format alertmanager, the URL must end in /api/v2/alerts\n"
        )
        configure(node, alertmanager.url)
        result = node.ctl("alert", "test")
        assert result.returncode == 1
        assert re.search("HTTP status 400: parsing alerts body .*cannot unmarshal", result.stderr)

        ctl(node, *shlex.split(re.findall("`swarmctl (.*)`", result.stderr)[0]))
        for _ in range(2):
            assert ctl(node, "alert", "test") == "webhook: delivered\n"
        wait(lambda: len(alertmanager.notified("SwarmdTest")) == 2, "both notifications")


@needs("prometheus-alertmanager")
def test_crash_loop_survives_a_restart_of_alertmanager_and_is_resolved(node, alertmanager):
    with alertmanager.running():
        configure(node, alertmanager.url, "alertmanager")
        ctl(node, "service", "create", "-d", "--name=web", "--restart-delay=100ms", "host", "false")
        wait(lambda: alertmanager.notified("SwarmdServiceFailing"), "the notification", 60)
    firing = alertmanager.notified("SwarmdServiceFailing")[0]
    assert (firing["labels"]["service"], firing["labels"]["severity"]) == ("web", "critical")
    assert firing["annotations"]["summary"].startswith("service web is crash-looping: ")

    def lasting():
        active = [alert["labels"] for alert in alertmanager.active() or ()]
        return [labels for labels in active if labels["alertname"] != "SwarmdServiceExited"]

    with alertmanager.running():  # It keeps alerts only in memory.
        wait(lasting, "the alert to be sent again", 120)
        assert lasting() == [firing["labels"]]
        ctl(node, "service", "rm", "web")
        wait(lambda: alertmanager.notified("SwarmdServiceFailing", "resolved"), "the end", 60)
        assert lasting() == []


@needs("curl")
@needs("jq")
def test_documented_command_sends_another_body_and_shows_a_refusal(node, tmp_path):
    page = (ROOT / "docs/server/monitoring.md").read_text()
    (command,) = re.findall(r"--alert-command '(jq .*?)'\n", page, re.DOTALL)
    (config,) = re.findall(r"```ini\n(.*?)```", page, re.DOTALL)
    with webhook() as receiver:
        file = tmp_path / "alert.curl"
        file.write_text(config.replace("https://api.example.com", f"http://{receiver.address}"))
        configure(node, command=command.replace("/etc/swarmd/alert.curl", str(file)))
        assert ctl(node, "alert", "test") == "command: delivered\n"
        assert receiver.accepted == [{"title": "test", "message": "test alert from swarmd"}]
        assert receiver.last_request == ("/messages", "Bearer TOKEN")
        receiver.status, receiver.body = 403, b"token has expired"
        assert "token has expired" in node.ctl("alert", "test").stderr
