"""Workers of a real node are killed and frozen while its tasks run: no task notices."""

import concurrent.futures
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from swarmd import api
from tests.fakes.running_node import is_alive
from tests.support import builders
from tests.support.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]

TASKS = 50
BACK_SECONDS = 10.0  # 1.5 s is the figure to hold, by bench/; this machine may be busy
SERVICES = 1000
WORKERS = ("manager", "agent")


@pytest.fixture(scope="module")
def busy() -> Iterator[tuple[RealNode, str, dict[str, int]]]:
    """A node with 50 tasks; its service, and their process ids."""
    with RealNode() as node:
        node.run()
        service = node.create_service("sleep", "1000", replicas=TASKS)
        yield node, service, node.wait_running(service, TASKS)


def assert_untouched(node: RealNode, service: str, pids: dict[str, int]) -> None:
    """The same tasks run, in the same processes, and there is nothing else."""
    wait(lambda: pids == node.running(service), "the manager's knowledge of its tasks")
    assert {pid: task for task, pid in pids.items()} == node.task_processes()
    assert pids.keys() == {task.id for task in node.tasks(service)}


@pytest.mark.parametrize("name", WORKERS)
def test_a_killed_worker_is_back_soon_and_no_task_is_touched(
    busy: tuple[RealNode, str, dict[str, int]], name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    node, service, pids = busy
    other = WORKERS[1 - WORKERS.index(name)]
    killed, spared = node.worker_pid(name), node.worker_pid(other)
    os.kill(killed, signal.SIGKILL)
    seconds = node.wait_ready(without=killed)
    with capsys.disabled():
        sys.stdout.write(f"\n{name} killed beside {TASKS} tasks: ready after {seconds:.2f} s\n")
    assert seconds < BACK_SECONDS
    assert spared == node.worker_pid(other)
    assert_untouched(node, service, pids)


def test_both_workers_killed_at_once_come_back(
    busy: tuple[RealNode, str, dict[str, int]],
) -> None:
    node, service, pids = busy
    killed = [node.worker_pid(name) for name in WORKERS]
    for pid in killed:
        os.kill(pid, signal.SIGKILL)
    wait(lambda: not set(killed) & {node.worker_pid(name) for name in WORKERS}, "new workers")
    node.wait_ready()
    assert_untouched(node, service, pids)


@pytest.mark.parametrize("name", WORKERS)
def test_a_frozen_worker_is_replaced_and_no_task_is_touched(
    busy: tuple[RealNode, str, dict[str, int]], name: str
) -> None:
    node, service, pids = busy
    frozen = node.worker_pid(name)
    os.kill(frozen, signal.SIGSTOP)
    node.wait_ready(without=frozen)
    assert not is_alive(frozen)
    assert_untouched(node, service, pids)


def test_what_ends_while_the_agent_is_away_is_replaced_once(
    busy: tuple[RealNode, str, dict[str, int]],
) -> None:
    node, service, pids = busy
    killed = node.worker_pid("agent")
    ended, pid = next(iter(pids.items()))
    os.kill(killed, signal.SIGKILL)
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=killed)
    wait(lambda: len(node.running(service).keys() - {ended}) == TASKS, "its replacement")
    after = node.running(service)
    assert pids.keys() - {ended} == pids.keys() & after.keys()
    assert set(after.values()) == node.task_processes().keys()
    pids.clear()
    pids.update(after)


def test_every_service_acknowledged_before_the_manager_was_killed_is_there(node: RealNode) -> None:
    node.run()
    killed, a_third = node.worker_pid("manager"), threading.Event()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        creating = pool.submit(create_services, node, a_third)
        assert a_third.wait(60)
        os.kill(killed, signal.SIGKILL)
        acknowledged, failures = creating.result(120)
    node.wait_ready(without=killed)
    listed = node.call("ListServices", api.ListServicesRequest()).services
    there = {service.id: service.spec.annotations.name for service in listed}
    assert acknowledged.items() <= there.items()
    assert failures > 0  # it was killed in the middle, and not after
    assert {f"s{number}" for number in range(SERVICES)} == set(there.values())


def create_services(node: RealNode, a_third: threading.Event) -> tuple[dict[str, str], int]:
    """Create all of them, over whichever manager is there; what was acknowledged, by id."""
    acknowledged: dict[str, str] = {}
    failures = number = 0
    while number < SERVICES:
        try:
            with node.control() as control:
                while number < SERVICES:
                    create(control, f"s{number}", acknowledged)
                    number += 1
                    if number == SERVICES // 3:
                        a_third.set()
        except (OSError, grpc.RpcError):
            failures += 1
            time.sleep(0.05)
    return acknowledged, failures


def create(control: Any, name: str, acknowledged: dict[str, str]) -> None:
    spec = builders.service(name=name, replicas=0).spec
    try:
        reply = control.CreateService(api.CreateServiceRequest(spec=spec), timeout=20)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.ALREADY_EXISTS:  # it was kept, but never acknowledged
            raise
    else:
        acknowledged[reply.service.id] = name
