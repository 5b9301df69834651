"""Killing or suspending a node's subprocesses does not affect its tasks."""

import concurrent.futures
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from swarmd import api
from tests.fakes.running_node import freeze, is_alive
from tests.support.nodes.cluster import RealNode, wait
from tests.support.objects import builders

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]

TASKS = 50
SERVICES = 1000
SUBPROCESSES = ("manager", "agent")


@pytest.fixture(scope="module")
def busy() -> Iterator[tuple[RealNode, str, dict[str, int]]]:
    """Provide a node with 50 tasks, their service and their PIDs."""
    with RealNode() as node:
        node.run()
        service = node.create_service("sleep", "1000", replicas=TASKS)
        yield node, service, node.wait_running(service, TASKS)


def report_of(node: RealNode, name: str) -> dict[str, Any]:
    return next(process for process in node.report["processes"] if process["name"] == name)


def assert_untouched(node: RealNode, service: str, pids: dict[str, int]) -> None:
    """Check that exactly the original tasks are running, with the same PIDs."""
    wait(lambda: pids == node.running(service), "the original tasks")
    assert {pid: task for task, pid in pids.items()} == node.task_processes()
    assert pids.keys() == {task.id for task in node.tasks(service)}


@pytest.mark.parametrize("name", SUBPROCESSES)
def test_killed_subprocess_restarts_without_affecting_tasks(
    busy: tuple[RealNode, str, dict[str, int]], name: str
) -> None:
    node, service, pids = busy
    other = SUBPROCESSES[1 - SUBPROCESSES.index(name)]
    killed, spared = node.worker_pid(name), node.worker_pid(other)
    restarts = report_of(node, name)["restarts"]
    os.kill(killed, signal.SIGKILL)
    node.wait_ready(without=killed)
    report = report_of(node, name)
    assert (restarts + 1, "killed by SIGKILL") == (report["restarts"], report["last_exit"])
    assert spared == node.worker_pid(other)
    assert_untouched(node, service, pids)


def test_manager_and_agent_recover_from_simultaneous_kill(
    busy: tuple[RealNode, str, dict[str, int]],
) -> None:
    node, service, pids = busy
    killed = [node.worker_pid(name) for name in SUBPROCESSES]
    for pid in killed:
        os.kill(pid, signal.SIGKILL)
    wait(
        lambda: not set(killed) & {node.worker_pid(name) for name in SUBPROCESSES},
        "new subprocesses",
    )
    node.wait_ready()
    assert_untouched(node, service, pids)


@pytest.mark.parametrize("name", SUBPROCESSES)
def test_suspended_subprocess_is_replaced_without_affecting_tasks(
    busy: tuple[RealNode, str, dict[str, int]], name: str
) -> None:
    node, service, pids = busy
    frozen = node.worker_pid(name)
    freeze(frozen)
    node.wait_ready(without=frozen)
    assert not is_alive(frozen)
    assert_untouched(node, service, pids)


def test_task_that_exits_while_agent_is_down_is_replaced_once(
    busy: tuple[RealNode, str, dict[str, int]],
) -> None:
    node, service, pids = busy
    killed = node.worker_pid("agent")
    killed_task, pid = next(iter(pids.items()))
    os.kill(killed, signal.SIGKILL)
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=killed)
    wait(lambda: len(node.running(service).keys() - {killed_task}) == TASKS, "its replacement")
    after = node.running(service)
    assert pids.keys() - {killed_task} == pids.keys() & after.keys()
    assert set(after.values()) == node.task_processes().keys()
    pids.clear()
    pids.update(after)


def test_acknowledged_services_survive_manager_crash(node: RealNode) -> None:
    node.run()
    killed, third_created = node.worker_pid("manager"), threading.Event()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        future = pool.submit(create_services, node, third_created)
        assert third_created.wait(60)
        os.kill(killed, signal.SIGKILL)
        acknowledged, failures = future.result(120)
    node.wait_ready(without=killed)
    services = node.call("ListServices", api.ListServicesRequest()).services
    stored = {service.id: service.spec.annotations.name for service in services}
    assert acknowledged.items() <= stored.items()
    assert failures > 0  # the crash interrupted the writes
    assert {f"s{number}" for number in range(SERVICES)} == set(stored.values())


def create_services(node: RealNode, third_created: threading.Event) -> tuple[dict[str, str], int]:
    """Create services with retries. Return the acknowledged names by ID and the failure count."""
    acknowledged: dict[str, str] = {}
    failures = number = 0
    while number < SERVICES:
        try:
            with node.control() as control:
                while number < SERVICES:
                    create(control, f"s{number}", acknowledged)
                    number += 1
                    if number == SERVICES // 3:
                        third_created.set()
        except (OSError, grpc.RpcError):
            failures += 1
            time.sleep(0.05)
    return acknowledged, failures


def create(control: Any, name: str, acknowledged: dict[str, str]) -> None:
    spec = builders.service(name=name, replicas=0).spec
    try:
        reply = control.CreateService(api.CreateServiceRequest(spec=spec), timeout=20)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.ALREADY_EXISTS:  # committed but not acknowledged
            raise
    else:
        acknowledged[reply.service.id] = name
