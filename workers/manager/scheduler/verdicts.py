"""Per-node explanations of the scheduler's filters for one task.

The scheduler's own filters make every decision here, but all of them are evaluated instead of
stopping at the first failure. `_DETAILS` adds the values that caused each failure.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.enums import enum_name
from swarmd.api.protos.explain_pb2 import FilterVerdict, NodeVerdict, Placement
from swarmd.rules.runtime import confinement
from swarmd.rules.scheduling.engines import engine_of
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.rules.settings import options
from workers.manager.common.placement import constraints
from workers.manager.scheduler import filters, holds
from workers.manager.scheduler.filters import Filter
from workers.manager.scheduler.node_info import Demand, NodeInfo
from workers.manager.scheduler.node_set import NodeSet

_NANO: Final = 10**9
_MEBIBYTE: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Query:
    """A task to explain, with its demand and the nodes of the cluster."""

    task: api.Task
    demand: Demand
    nodes: NodeSet
    service_name: Callable[[str], str]  # maps a service ID to its name
    pinned_to: str = ""  # a node ID
    obstacle: str = ""  # why its data directory cannot be used on any node


def build_node_set(
    all_nodes: Iterable[api.Node],
    all_tasks: Iterable[api.Task],
    volumes: Iterable[api.Volume],
    exclude: str = "",
    full_networks: frozenset[str] = frozenset(),
) -> NodeSet:
    """Build the scheduler's model of the cluster, without the task whose ID is `exclude`."""
    node_set = NodeSet(full_networks)
    for node in all_nodes:
        node_set.put(node)
    for volume in volumes:
        node_set.volumes.put(volume)
    for task in all_tasks:
        if tasks.is_assigned(task) and task.id != exclude:
            node_set.add_task(task)
        elif holds.awaits_restart(task) and task.id != exclude:
            node_set.hold(task)
    return node_set


def explain_placement(query: Query, candidates: Sequence[NodeInfo], limit: int) -> Placement:
    """Return a summary and the verdicts for up to `limit` nodes, fewest failed filters first."""
    by_name = filters.named_filters(
        query.task, query.demand, query.nodes.volumes, query.nodes.full_networks
    )
    for name in ("health", "pair"):
        if name in by_name and all(map(by_name[name].passes, candidates)):
            del by_name[name]  # fewer columns in the usual case
    if query.obstacle:
        by_name["pin"] = Filter(lambda _: False, "{} without usable data")
    elif query.pinned_to:
        by_name["pin"] = Filter(lambda node: node.id == query.pinned_to, "{} excluded by the pin")
    eligible, rejected = filters.apply_filters(candidates, by_name.values())
    failures = {node.id: _failed_filters(by_name, node) for node in candidates}
    closest = sorted(candidates, key=lambda node: (len(failures[node.id]), _hostname(node)))
    error = query.task.status.err
    reason = error if TaskCondition.PINNED.is_text(error) else filters.explain(rejected)
    return Placement(
        task_id=query.task.id,
        alike=1,
        spec_version=query.task.spec_version.index,
        said=query.task.status.err,
        reason="" if eligible else query.obstacle or reason,
        nodes=[_node_verdict(query, by_name, node, failures[node.id]) for node in closest[:limit]],
        node_count=len(candidates),
        fitting_count=len(eligible),
    )


def _failed_filters(by_name: Mapping[str, Filter], node: NodeInfo) -> Collection[str]:
    return [name for name, node_filter in by_name.items() if not node_filter.passes(node)]


def _node_verdict(
    query: Query, by_name: Mapping[str, Filter], node: NodeInfo, failed: Collection[str]
) -> NodeVerdict:
    verdicts = [
        FilterVerdict(
            filter=name,
            passes=name not in failed,
            detail=_DETAILS[name](query, node) if name in failed else "",
        )
        for name in by_name
    ]
    return NodeVerdict(node_id=node.id, hostname=_hostname(node), fits=not failed, filters=verdicts)


def _hostname(node: NodeInfo) -> str:
    return node.node.description.hostname or node.id


def _explain_resources(query: Query, node: NodeInfo) -> str:
    demand, total = query.demand, node.node.description.resources
    parts = []
    if demand.nano_cpus > node.free_cpus:
        parts.append(
            _describe_shortage(
                "CPU", demand.nano_cpus, node.free_cpus, total.nano_cpus, _format_cpus
            )
        )
    if demand.memory_bytes > node.free_memory:
        parts.append(
            _describe_shortage(
                "memory", demand.memory_bytes, node.free_memory, total.memory_bytes, _format_memory
            )
        )
    for kind, count in (demand.generic or {}).items():
        free = node.generic.free(kind)
        if count > free:
            parts.append(f"needs {count} {kind}, {free} free")
    return "; ".join(parts)


def _describe_shortage(
    resource: str, needed: int, free: int, total: int, formatter: Callable[[int], str]
) -> str:
    available = formatter(max(0, free))
    return f"needs {formatter(needed)} {resource}, {available} of {formatter(total)} free"


def _format_cpus(nano: int) -> str:
    return f"{nano / _NANO:g}"


def _format_memory(size: int) -> str:
    return f"{size / _MEBIBYTE:g} MiB"


def _explain_plugins(query: Query, node: NodeInfo) -> str:
    installed = {(plugin.type, plugin.name) for plugin in node.node.description.engine.plugins}
    required = [
        *filters.required_plugins(query.task),
        ("Log", filters.engine_log_driver(query.task)),
    ]
    missing = [
        f"{kind} {name}"
        for kind, name in required
        if name not in ("", "none") and not {(kind, name), (kind, f"{name}:latest")} & installed
    ]
    return f"missing {', '.join(missing)}"


def _explain_engine(query: Query, node: NodeInfo) -> str:
    return f"needs {engine_of(query.task)}, has {', '.join(sorted(node.engines))}"


def _explain_options(query: Query, _: NodeInfo) -> str:
    names = ", ".join(option.label for option in options.needing_swarmd(query.task))
    return f"Docker Engine would ignore {names}"


def _explain_sandbox(query: Query, node: NodeInfo) -> str:
    return confinement.why_unsupported(node.node, confinement.level_of(query.task))


def _explain_constraints(query: Query, node: NodeInfo) -> str:
    parts = []
    for expression in query.task.spec.placement.constraints:
        for constraint in constraints.parse([expression]):
            if not constraints.matches([constraint], node.node):
                value = constraints.value(constraint.key, node.node)
                actual = "unknown key" if value is None else f"is {value or 'not set'}"
                parts.append(f"{expression} ({actual})")
    return "; ".join(parts)


def _explain_platform(query: Query, node: NodeInfo) -> str:
    required = " or ".join(
        _platform_name(platform) for platform in query.task.spec.placement.platforms
    )
    return f"needs {required}, is {_platform_name(node.node.description.platform)}"


def _platform_name(platform: api.Platform) -> str:
    return f"{platform.os or 'any'}/{platform.architecture or 'any'}"


def _explain_host_ports(query: Query, node: NodeInfo) -> str:
    taken = [port for port in query.demand.ports if port in node.ports]
    holders = {
        port: query.service_name(reservation.demand.group.service_id)
        for reservation in node.tasks.values()
        for port in reservation.demand.ports
        if port in taken
    }
    return "; ".join(f"{port_name(port)} is in use by {holders.get(port, '?')}" for port in taken)


def port_name(port: tuple[int, int]) -> str:
    """Format a (protocol, number) pair, for example as "8080/tcp"."""
    protocol = enum_name(api.PortConfig.Protocol, api.PortConfig.Protocol.ValueType(port[0]))
    return f"{port[1]}/{protocol.lower()}"


def _explain_max_replicas(query: Query, node: NodeInfo) -> str:
    count = node.by_service.get(query.demand.group.service_id, 0)
    return f"has {count} of at most {query.demand.max_replicas}"


def _explain_volume(query: Query, _: NodeInfo) -> str:
    return query.nodes.volumes.explain(query.task) or "no matching volume is available on this node"


def _explain_networks(query: Query, node: NodeInfo) -> str:
    attached = {attachment.network.id for attachment in node.node.attachments}
    unavailable = query.nodes.full_networks - attached
    names = sorted(
        attachment.network.spec.annotations.name
        for attachment in query.task.networks
        if attachment.network.id in unavailable
    )
    return f"no free address on network {', '.join(names)}"


def _explain_encryption(_: Query, node: NodeInfo) -> str:
    return networks.why_no_wireguard(node.node) or "the node has no WireGuard key"


_DETAILS: Final[Mapping[str, Callable[[Query, NodeInfo], str]]] = {
    "ready": lambda _, node: nodes.why_unavailable(node.node),
    "health": lambda _, node: node.problems[ProblemKind.CONTAINERS],
    "pair": lambda _query, _node: "the host's other node is used until `swarmctl node convert`",
    "pin": lambda query, _node: (
        "it waits for its data" if query.obstacle else "the replica is pinned to another node"
    ),
    "resources": _explain_resources,
    "plugin": _explain_plugins,
    "engine": _explain_engine,
    "options": _explain_options,
    "sandbox": _explain_sandbox,
    "bind address": lambda _query, _node: "Docker Engine opens a port on all addresses",
    "constraint": _explain_constraints,
    "platform": _explain_platform,
    "host port": _explain_host_ports,
    "max replicas": _explain_max_replicas,
    "volume": _explain_volume,
    "network": _explain_networks,
    "encryption": _explain_encryption,
}
