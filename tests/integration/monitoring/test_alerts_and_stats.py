"""Alerts, `swarmctl stats` and task metrics, on a manager and a worker."""

import json
import os
import signal
import sys
from collections.abc import Iterator
from urllib.request import urlopen

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.webhook import Webhook, webhook

pytestmark = pytest.mark.timeout(240)
MIB = 1 << 20


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


def create(node: RealNode, name: str, script: str, *flags: str) -> str:
    command = ("host", "sh", "-c", script)
    return ctl(node, "service", "create", "--detach", "--name", name, *flags, *command).strip()


def new_node(name: str) -> RealNode:
    metrics = f"--listen-metrics=127.0.0.1:{free_port()}"
    return RealNode(metrics, "--engine-addr=supervisor://", f"--hostname={name}")


def scrape(node: RealNode, service: str) -> dict[str, float]:
    """Return a service's metrics, or nothing if the node is not listening yet."""
    try:
        with urlopen(f"http://{node.options[0].partition('=')[2]}/metrics", timeout=60) as reply:
            text = reply.read().decode()
    except OSError:
        return {}
    return {
        sample.name: sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.labels.get("service") == service
    }


@pytest.fixture(scope="module")
def receiver() -> Iterator[Webhook]:
    with webhook() as server:
        yield server


@pytest.fixture(scope="module")
def manager(receiver: Webhook) -> Iterator[RealNode]:
    with new_node("first") as node:
        node.run()
        assert "no alert target is configured" in node.ctl("alert", "test").stderr
        url = f"http://bot:s3cret@{receiver.address}/hooks/t0ken"
        ctl(node, "cluster", "update", f"--alert-webhook={url}", "--alert-interval=2s")
        yield node


@pytest.fixture(scope="module")
def worker(manager: RealNode) -> Iterator[RealNode]:
    with new_node("second") as node:
        token = ctl(manager, "cluster", "join-token", "-q", "worker").strip()
        node.environment |= {"SWARMD_JOIN_ADDR": manager.remote, "SWARMD_JOIN_TOKEN": token}
        node.run()
        yield node


def test_test_alert_reaches_both_targets_and_credentials_stay_hidden(manager, receiver, tmp_path):
    command = f'cat > {tmp_path}/json; echo "$SWARMD_ALERT_EVENT" > {tmp_path}/event'
    ctl(manager, "cluster", "update", "--alert-command", command)
    assert ctl(manager, "alert", "test") == "webhook: delivered\ncommand: delivered\n"
    assert json.loads((tmp_path / "json").read_text()) in receiver.accepted
    assert (tmp_path / "event").read_text() == "test\n"
    assert receiver.last_request == ("/hooks/t0ken", "Basic Ym90OnMzY3JldA==")

    ctl(manager, "cluster", "update", "--alert-command", "echo no mail server; exit 7")
    result = manager.ctl("alert", "test")
    assert result.returncode == 1
    assert result.stderr == "command: failed: exit code 7: no mail server\n"
    ctl(manager, "cluster", "update", "--alert-command", "")

    shown = ctl(manager, "cluster", "inspect")
    assert f"http://***@{receiver.address}/***" in shown
    shown += ctl(manager, "cluster", "inspect", "--format", "json") + manager.log
    assert "s3cret" not in shown
    assert "t0ken" not in shown


def test_crash_loop_is_reported_across_a_manager_crash(manager, receiver, tmp_path):
    receiver.status = 503
    create(manager, "flaky", f"test -e {tmp_path}/fixed || exit 3; exec sleep 1000")
    wait(lambda: any(alert["service"] for alert in receiver.rejected), "an attempt", 60)
    wait(lambda: "HTTP status 503 (" in manager.ctl("alert", "ls").stderr, "a failed attempt", 60)
    pid = manager.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    manager.wait_ready(without=pid)
    receiver.status = 200
    wait(lambda: "service.crash-loop" in receiver.events("flaky"), "the alert", 60)
    (tmp_path / "fixed").touch()
    wait(lambda: "service.recovered" in receiver.events("flaky"), "the recovery", 120)

    first = next(alert for alert in receiver.accepted if alert["service"] == "flaky")
    assert first in receiver.rejected
    assert first["event"] == "service.exited"
    assert "exited with 3; see `swarmctl logs flaky`" in first["text"]
    ctl(manager, "service", "rm", "flaky")


def test_rollback_is_reported(manager, receiver):
    service = create(manager, "api", "exec sleep 1000", "--update-failure-action=rollback")
    manager.wait_running(service, 1)
    flags = ("--detach", "--update-monitor=5m", "--args", "sh -c 'exit 1'")
    ctl(manager, "service", "update", *flags, "api")
    wait(lambda: "update.rolled-back" in receiver.events("api"), "the alert", 60)
    ctl(manager, "service", "rm", "api")


def test_failed_run_is_reported_and_last_success_is_kept(manager, receiver, tmp_path):
    metric = "swarm_job_last_success_timestamp_seconds"
    flags = ("--schedule=0 0 29 2 *", "--restart-condition=none")
    create(manager, "backup", f"test ! -e {tmp_path}/broken", *flags)
    assert scrape(manager, "backup")[metric] == 0
    ctl(manager, "service", "run", "backup")
    wait(lambda: scrape(manager, "backup")[metric], "the success", 60)
    succeeded = scrape(manager, "backup")[metric]

    (tmp_path / "broken").touch()
    manager.ctl("service", "run", "backup")
    wait(lambda: receiver.events("backup") == ["job.failed"], "the alert", 60)
    wait(lambda: scrape(manager, "backup")[metric] == succeeded, "the stored success", 60)


def test_stats_and_metrics_cover_child_processes_on_a_worker(manager, worker):
    child = f"{sys.executable} -c 'import time; x = b\"x\" * {64 * MIB}; time.sleep(1000)'"
    service = create(manager, "big", f"{child} & wait", "--constraint=node.hostname==second")
    wait(lambda: scrape(worker, "big").get("swarm_task_memory_bytes", 0) > 64 * MIB, "memory", 60)
    assert scrape(worker, "big")["swarm_task_cpu_seconds_total"] > 0
    assert "swarm_task_memory_bytes" not in scrape(manager, "big")

    ((task, pid),) = manager.wait_running(service, 1).items()
    row = json.loads(ctl(manager, "stats", "--format", "json", "big.1"))
    assert (row["Name"], row["Node"], row["PIDs"], row["Restarts"]) == ("big.1", "second", "2", "0")
    assert int(row["MemBytes"]) > 64 * MIB

    os.kill(pid, signal.SIGKILL)
    manager.wait_running(service, 1, exclude=[task])
    assert ctl(manager, "stats", "--format", "{{.Restarts}}", "big") == "1\n"
    assert "service or task nope not found" in manager.ctl("stats", "nope").stderr


def test_stopped_node_is_reported(manager, worker, receiver):
    os.kill(worker.pid, signal.SIGTERM)
    wait(lambda: "node.down" in receiver.events(), "the alert", 120)
    assert "server second is down" in ctl(manager, "alert", "ls")
