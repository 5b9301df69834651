"""CPU time of the scheduler in isolation: python -m bench.cluster.scheduler [--largest].

Only placement and resource accounting are timed, not the creation of the node and task messages.
`--largest` adds 1,000,000 tasks on 100,000 nodes, which needs 2 GiB of memory.
"""

import gc
import json
import random
import sys
import time
from dataclasses import asdict, dataclass

from swarmd import api
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.placement import place


@dataclass(frozen=True)
class Case:
    nodes: int
    tasks: int
    services: int
    constraints: bool


CASES = [
    Case(1_000, 10_000, 1, constraints=False),
    Case(1_000, 10_000, 100, constraints=False),
    Case(5_000, 100_000, 10, constraints=True),
    Case(5_000, 100_000, 1_000, constraints=True),
]
LARGEST = [
    Case(100_000, 1_000_000, 10, constraints=False),
    Case(100_000, 1_000_000, 100, constraints=True),
]


def build_nodes(case: Case) -> NodeSet:
    nodes = NodeSet()
    for number in range(case.nodes):
        node = api.Node(id=f"node{number:021}")
        node.status.state = api.NodeStatus.State.READY
        node.spec.annotations.labels["zone"] = f"z{number % 3}"
        node.description.platform.os = "linux"
        node.description.resources.nano_cpus = 64_000_000_000
        node.description.resources.memory_bytes = 256 << 30
        nodes.put(node)
    return nodes


def build_task_groups(case: Case) -> list[list[api.Task]]:
    task_groups = []
    for service in range(case.services):
        template = api.Task(service_id=f"service{service:018}", spec_version=api.Version(index=1))
        template.spec.container.image = "nginx"
        template.spec.resources.reservations.nano_cpus = 10_000_000
        template.spec.resources.reservations.memory_bytes = 16 << 20
        template.desired_state = api.TaskState.RUNNING
        if case.constraints:
            template.spec.placement.constraints.append("node.labels.zone != z1")
            template.spec.placement.constraints.append("node.platform.os == linux")
        replicas = case.tasks // case.services
        task_groups.append(
            [_task(template, service * replicas + number) for number in range(replicas)]
        )
    return task_groups


def _task(template: api.Task, number: int) -> api.Task:
    task = api.Task()
    task.CopyFrom(template)
    task.id = f"task{number:021}"
    return task


def measure(case: Case) -> dict[str, object]:
    nodes, pending = build_nodes(case), build_task_groups(case)
    random.Random(0).shuffle(pending)
    gc.collect()
    start = time.process_time()
    placed = sum(len(place(nodes, group, now=0.0).assigned) for group in pending)
    seconds = time.process_time() - start
    return {**asdict(case), "placed": placed, "seconds": round(seconds, 3)}


def main() -> None:
    cases = CASES + (LARGEST if "--largest" in sys.argv else [])
    rows = []
    headings = ("nodes", "tasks", "services", "constraints", "seconds")
    print("".join(f"{heading:>12}" for heading in headings))
    for case in cases:
        row = measure(case)
        rows.append(row)
        cells = (case.nodes, case.tasks, case.services, case.constraints, row["seconds"])
        print("".join(f"{cell!s:>12}" for cell in cells), flush=True)
    if "--json" in sys.argv:
        print(json.dumps(rows, indent=1))


if __name__ == "__main__":
    main()
