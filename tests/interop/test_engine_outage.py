"""A cluster whose worker loses its Docker Engine."""

import contextlib
import json

import pytest

from swarmd.errors import ExitStatus
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import SERVE, ctl, task_ids, wait_all_respond
from tests.support.network.http_traffic import traffic
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.interop, pytest.mark.timeout(240)]


def test_containers_of_a_stopped_engine_are_replaced_and_get_no_traffic():
    with lan() as net, contextlib.ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(2)]
        manager, worker = (stack.enter_context(DockerBackedNode(engine)) for engine in engines)
        for node in (manager, worker):
            node.environment["DOCKER_SERVICE_PREFER_OFFLINE_IMAGE"] = "1"  # contact no registry
        manager.run()
        worker.join(manager.address, manager.worker_token)
        flags = ("--env=TASK={{.Task.ID}}", "--restart-delay=0s", "--update-monitor=1s")
        command = ("busybox", "sh", "-c", SERVE.replace("exec", "trap exit TERM;") + " & wait")
        ctl(
            manager,
            "service",
            "create",
            "--name=web",
            "--replicas=2",
            "-p8000:80",
            *flags,
            *command,
        )
        ctl(manager, "service", "create", "--name=each", "--mode=global", *flags, *command)
        web, each = (
            ctl(manager, "service", "inspect", "-f{{.ID}}", name).strip()
            for name in ("web", "each")
        )
        assert {manager.id: 1, worker.id: 1} == manager.task_counts(web)

        engines[1].stop()
        wait(lambda: {manager.id: 2} == manager.task_counts(web), "the replacement")
        assert {manager.id: 1} == manager.task_counts(each)
        urls = [(f"{node.host.address}:8000", "/") for node in (manager, worker)]
        with traffic(net.host(), urls) as counts:
            wait_all_respond(manager, "web", counts)
        assert task_ids(manager, "web") == set(counts)

        reason = f"cannot reach Docker Engine at {engines[1].address}"
        (row,) = (line for line in ctl(manager, "node", "ls").splitlines() if worker.id in line)
        assert "Degraded" in row
        assert reason in row
        assert ["Ready", "Ready"] == ctl(manager, "node", "ls", "--format={{.Status}}").split()
        for command in (
            ("node", "inspect", worker.id),
            ("explain", worker.id),
            ("explain", "each"),
        ):
            assert reason in ctl(manager, *command)
        wait(lambda: ExitStatus.DEGRADED == worker.swarmd("status").returncode, "the status")
        assert reason in json.loads(worker.swarmd("status", "--json").stdout)["reason"]

        engines[1].start()
        wait(lambda: {manager.id: 1, worker.id: 1} == manager.task_counts(each), "the global task")
        assert "PROBLEMS" not in ctl(manager, "node", "ls")
        wait(lambda: ExitStatus.CLEAN == worker.swarmd("status").returncode, "the recovery")
