"""Commands for nodes that each have a network namespace and an engine."""

import json
from collections import Counter

from swarmd import api
from tests.support.network.networks import NetNode
from tests.support.nodes.cluster import wait
from tests.support.versions.releases import UpgradableNode


def ctl(manager: NetNode, *args: str) -> str:
    result = manager.ctl(*args)
    assert 0 == result.returncode, result.stderr
    return result.stdout


def task_addresses(manager: NetNode, service: str, network: str = "front") -> list[str]:
    """Return the addresses of the service's running tasks on a network."""
    return [
        attachment.addresses[0].partition("/")[0]
        for task in manager.tasks()
        for attachment in task.networks
        if (task.service_annotations.name, attachment.network.spec.annotations.name)
        == (service, network)
        and task.status.state == task.desired_state == api.TaskState.RUNNING
    ]


def task_address(manager: NetNode, service: str, network: str = "front") -> str:
    """Return one running task's address, or an empty string if there is none."""
    return next(iter(task_addresses(manager, service, network)), "")


SERVE = "cd $(mktemp -d); echo $TASK >index.html; exec busybox httpd -f -p ${PORT:-80}"


def inspect(manager: NetNode, name: str) -> dict:
    return json.loads(ctl(manager, "service", "inspect", "--format=json", name))[0]


def task_ids(manager: NetNode, name: str) -> set[str]:
    return set().union(*manager.tasks_by_node(inspect(manager, name)["ID"]).values())


def wait_all_respond(manager: NetNode, name: str, counts: Counter[str]) -> None:
    before = {task: counts[task] for task in task_ids(manager, name)}
    assert before
    wait(lambda: all(counts[task] > count for task, count in before.items()), "every task")


def restart(node: NetNode) -> None:
    result = node.swarmd("restart")
    assert 0 == result.returncode, result.stderr


class UpgradableNetNode(NetNode, UpgradableNode):
    """A node on a simulated host that can switch releases."""
