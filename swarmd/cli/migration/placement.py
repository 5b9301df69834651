"""Describe where the services of an imported cluster will run, and what keeps them from running."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.import_plan_pb2 import ImportPlan
from swarmd.api.protos.maintenance_pb2 import TaskChange
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.display.words import counted
from swarmd.rules.replicas import traits


def describe(plan: ImportPlan, local_node_id: str) -> Iterator[str]:
    """Yield one line for each service, with the number of tasks on each node."""
    hostnames = {node.id: node.description.hostname or node.id for node in plan.store.nodes}

    def place(replica: TaskChange) -> str:
        if replica.action == TaskChange.UNAVAILABLE:
            return "without a node"
        if replica.to_node_id == plan.engine_id:
            return f"to start on {hostnames[local_node_id]} once its Docker Engine is paired"
        return f"{'running' if replica.task_id else 'to start'} on {hostnames[replica.to_node_id]}"

    for service, replicas in _by_service(plan):
        counts = sorted(Counter(map(place, replicas)).items())
        places = ", ".join(f"{count} {text}" for text, count in counts)
        yield f"{service.spec.annotations.name}: {places or 'no tasks'}"


def find_problems(plan: ImportPlan) -> Iterator[str]:
    """Yield each service that would lack a node or its data, with the fix."""
    node_ids = {node.id for node in plan.store.nodes}
    stranded = {
        task.service_id: data[0]
        for task in plan.store.tasks
        if TaskLabel.HOST.is_set(task) and task.status.state == api.TaskState.ORPHANED
        if task.node_id not in node_ids
        if (data := traits.local_data(task))
    }
    for service, replicas in _by_service(plan):
        name = service.spec.annotations.name
        if unplaced := [item for item in replicas if item.action == TaskChange.UNAVAILABLE]:
            yield (
                f"service {name}: no node for {counted(len(unplaced), 'task')}:"
                f" {unplaced[0].reason}\n    Fix: {_suggest_fix(plan, service)}"
            )
        if service.id in stranded:
            yield (
                f"service {name}: {stranded[service.id]} stays behind on a manager that is removed"
                "\n    Fix: constrain the service to that node by its hostname instead of its role,"
                " and run `docker node demote` before the import"
            )


def _by_service(plan: ImportPlan) -> Iterator[tuple[api.Service, Sequence[TaskChange]]]:
    replicas = defaultdict(list)
    for replica in plan.replicas:
        replicas[replica.service_id].append(replica)
    for service in sorted(plan.store.services, key=lambda service: service.spec.annotations.name):
        yield service, replicas[service.id]


def _suggest_fix(plan: ImportPlan, service: api.Service) -> str:
    spec = service.spec
    targets = {config.target for config in spec.task.networks or spec.networks}
    used = [
        network
        for network in plan.store.networks
        if network.id in targets
        or (networks.is_ingress(network) and networks.has_ingress_port(spec))
    ]
    local = next(node for node in plan.store.nodes if node.role == api.NodeRole.MANAGER)
    for network in used:
        name = network.spec.annotations.name
        if networks.driver(network) != networks.NODES:
            if not (plan.engine_id or networks.is_predefined(network)):
                return f"replace network {name}, or join a Docker Engine as a worker afterwards"
        elif networks.NODES not in networks.drivers(local):
            return "enable overlay networking on this host; `swarmd doctor` shows what is missing"
        elif networks.needs_wireguard(network) and networks.why_no_wireguard(local):
            return f"install WireGuard on this host ({networks.why_no_wireguard(local)})"
    if constraints := ", ".join(spec.task.placement.constraints):
        return (
            f"provide an active node with enough room that satisfies {constraints}, or change the"
            " service. To keep another manager as a node, run `docker node demote` first"
        )
    return "add or activate a suitable node, or lower the service's replicas or reservations"
