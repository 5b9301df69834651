"""The example alerting rules and a running node's metrics, checked with `promtool`."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest
import yaml

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.servers import etcd

pytestmark = [
    pytest.mark.timeout(120),
    pytest.mark.skipif(shutil.which("promtool") is None, reason="not installed: prometheus"),
]
RULES = ROOT / "deploy/prometheus-alerts.yml"
CASES = Path(__file__).with_name("rule_cases.yml")


def promtool(*args: str | Path, stdin: str = "") -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        ["promtool", *args], input=stdin, capture_output=True, text=True, check=False
    )


@pytest.fixture(scope="module")
def metrics() -> Iterator[str]:
    """The metrics of a manager that has a quota, a task with a memory limit and a scheduled job."""
    if reason := etcd.skip_reason():
        pytest.skip(reason)
    address = f"127.0.0.1:{free_port()}"

    def scrape() -> str:
        with urlopen(f"http://{address}/metrics", timeout=60) as response:
            return response.read().decode()

    options = (f"--listen-metrics={address}", "--store=etcd", "--engine-addr=supervisor://")
    with RealNode(*options) as node:
        node.run()
        for flag in ("--limit-memory=64M", "--schedule=@yearly"):
            result = node.ctl("service", "create", "-d", flag, "host", "sleep", "1000")
            assert result.returncode == 0, result.stderr
        for sample in ("\nswarm_task_memory_limit_bytes{", "\nswarm_store_quota_bytes "):
            wait(lambda sample=sample: sample in scrape(), sample)
        yield scrape()


@pytest.mark.parametrize(
    "args",
    [("check", "rules", "--lint-fatal", RULES), ("test", "rules", CASES)],
    ids=["check", "test"],
)
def test_promtool_accepts_the_rules(args):
    result = promtool(*args)
    assert result.returncode == 0, result.stdout + result.stderr


def test_each_rule_has_a_case_in_which_it_fires():
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    assert {rule["alert"] for rule in group["rules"]} == {
        case["alertname"]
        for test in yaml.safe_load(CASES.read_text())["tests"]
        for case in test["alert_rule_test"]
        if case.get("exp_alerts")
    }


def test_node_exports_each_metric_that_the_rules_use(metrics):
    selectors = set(re.findall(r"\bswarm_\w+(?:\{.*?\})?", RULES.read_text()))
    assert len(selectors) > 10
    missing = {name for name in selectors if not re.search(rf"\n{re.escape(name)}[ {{]", metrics)}
    assert missing <= {"swarm_node_problem"}  # It has no samples while the node is healthy.
    assert "\n# TYPE swarm_node_problem gauge\n" in metrics


def test_promtool_reports_only_the_names_that_swarmkit_defines(metrics):
    result = promtool("check", "metrics", stdin=metrics)
    assert (result.stdout + result.stderr).splitlines() == [
        f'swarm_manager_{kind}_total non-counter metrics should not have "_total" suffix'
        for kind in ("configs", "networks", "secrets", "services", "tasks")
    ]
