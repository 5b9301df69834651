"""Filters that decide whether a task can run on a node.

Filters are applied in order, and a rejected node is counted against the first filter that it fails.
A filter that depends only on the node object, not on its tasks, has a `cache_key` so that its
result can be reused.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from swarmd import api
from swarmd.api import images, networks, nodes, tasks
from swarmd.api.conditions import Rejection
from swarmd.rules.networking import listening
from swarmd.rules.runtime import confinement
from swarmd.rules.scheduling import pairs
from swarmd.rules.scheduling.engines import EngineKind, engine_of
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.rules.settings import options
from workers.manager.common.placement import constraints
from workers.manager.scheduler.node_info import Demand, NodeInfo
from workers.manager.scheduler.volumes import VolumeSet, cluster_mounts

_ARCHITECTURE_ALIASES: Final = {"x86_64": "amd64", "aarch64": "arm64"}


@dataclass(frozen=True, slots=True)
class Filter:
    """A node predicate and the message that describes the nodes it rejects."""

    passes: Callable[[NodeInfo], bool]
    message: str  # {} is replaced with "1 node" or "3 nodes"
    cache_key: Hashable = None  # set if the result depends only on the node object

    def explain(self, count: int) -> str:
        return self.message.format("1 node" if count == 1 else f"{count} nodes")


Rejected = tuple[Filter, int]  # a filter and the number of nodes that it rejected


def filters_for(
    task: api.Task,
    demand: Demand,
    volumes: VolumeSet,
    full_networks: AbstractSet[str] = frozenset(),
) -> list[Filter]:
    """Return the filters that apply to a task and the rest of its group."""
    return list(named_filters(task, demand, volumes, full_networks).values())


def named_filters(
    task: api.Task,
    demand: Demand,
    volumes: VolumeSet,
    full_networks: AbstractSet[str] = frozenset(),
) -> dict[str, Filter]:
    """Return the applicable filters in order, by the names that `swarmctl explain` shows."""
    candidates = {
        "ready": _READY,
        "health": _DOCKER_RUNS if _engine(task) is _NEEDS_DOCKER else None,
        "pair": _NOT_STANDBY if task.service_id and not pairs.task_driver(task) else None,
        "resources": _resources(demand),
        "plugin": _plugins(task),
        "engine": _engine(task),
        "options": _options(task),
        "sandbox": _sandbox(task),
        "bind address": _bind_address(task),
        "constraint": _constraints(task),
        "platform": _platform(task),
        "host port": _host_ports(demand),
        "max replicas": _max_replicas(demand),
        "volume": _cluster_volumes(task, volumes),
        "network": _network_addresses(task, full_networks),
        "encryption": _encryption(task),
    }
    return {
        name: node_filter for name, node_filter in candidates.items() if node_filter is not None
    }


def apply_filters(
    nodes: Sequence[NodeInfo], filters: Iterable[Filter]
) -> tuple[Sequence[NodeInfo], list[Rejected]]:
    """Return the nodes that pass every filter, and the number that each filter rejected."""
    rejected: list[Rejected] = []
    for node_filter in filters:
        passes = node_filter.passes
        kept = [node for node in nodes if passes(node)]
        if len(kept) < len(nodes):
            rejected.append((node_filter, len(nodes) - len(kept)))
        nodes = kept
    return nodes, rejected


def explain(rejected: Iterable[Rejected]) -> str:
    """Summarize the rejections, most frequent first."""
    ordered = sorted(rejected, key=lambda entry: -entry[1])
    return "; ".join(node_filter.explain(count) for node_filter, count in ordered)


_NOT_STANDBY: Final = Filter(lambda node: not pairs.is_standby(node.node), "{} on standby", "pair")
_READY: Final = Filter(lambda node: node.ready, Rejection.NOT_READY.text("{}"), "ready")
_DOCKER_RUNS: Final = Filter(
    lambda node: ProblemKind.CONTAINERS not in node.problems,
    "Docker Engine is unreachable on {}",
    "health",
)
_NEEDS_HOST: Final = Filter(
    lambda node: EngineKind.SUPERVISOR in node.engines,
    Rejection.NO_SUPERVISOR.text("{}"),
    EngineKind.SUPERVISOR,
)
_NEEDS_DOCKER: Final = Filter(
    lambda node: EngineKind.DOCKER in node.engines,
    "no engine for containers on {}",
    EngineKind.DOCKER,
)


def _resources(demand: Demand) -> Filter | None:
    message = Rejection.RESOURCES.text("{}")
    cpus, memory = demand.nano_cpus, demand.memory_bytes
    if demand.generic:
        return Filter(lambda node: node.resource_capacity(demand) > 0, message)
    if not cpus and not memory:
        return None
    # Compare the fields directly in the common case, which runs for every node and group.
    return Filter(lambda node: node.free_cpus >= cpus and node.free_memory >= memory, message)


def _plugins(task: api.Task) -> Filter | None:
    required = required_plugins(task)
    log_driver = engine_log_driver(task)
    if not required and log_driver in ("", "none"):
        return None

    def passes(node: NodeInfo) -> bool:
        if not node.node.description.HasField("engine"):
            return True  # a node without an engine description reports no plugins
        installed = {(plugin.type, plugin.name) for plugin in node.node.description.engine.plugins}
        if not all(_has_plugin(installed, kind, name) for kind, name in required):
            return False
        # A node that lists no log driver at all is too old to list them.
        skip_log_check = log_driver in ("", "none") or not any(
            kind == "Log" for kind, _ in installed
        )
        return skip_log_check or _has_plugin(installed, "Log", log_driver)

    return Filter(
        passes, f"missing plugin on {{}}{_describe_providers(task)}", (*required, log_driver)
    )


def _describe_providers(task: api.Task) -> str:
    """Describe the type of node that each network requires. No node can satisfy both types."""
    parts = [
        f"network {attachment.network.spec.annotations.name} requires {provider}"
        for attachment in task.networks
        if (provider := networks.PROVIDER_NAMES.get(attachment.network.driver_state.name))
    ]
    return f" ({', '.join(parts)})" if parts else ""


def required_plugins(task: api.Task) -> list[tuple[str, str]]:
    """Return the (type, name) of each plugin that the task requires, except for Docker's logs."""
    return [*_volume_plugins(task), *_network_plugins(task)]


def engine_log_driver(task: api.Task) -> str:
    """Return the log driver that a container needs. Host processes do not use Docker's."""
    name = task.spec.log_driver.name
    return "" if name and images.is_host(task.spec.container.image) else name


def _has_plugin(installed: set[tuple[str, str]], kind: str, name: str) -> bool:
    return (kind, name) in installed or (kind, f"{name}:latest") in installed


def _volume_plugins(task: api.Task) -> Iterable[tuple[str, str]]:
    for mount in task.spec.container.mounts:
        name = mount.volume_options.driver_config.name
        if mount.type == api.Mount.Type.VOLUME and name not in ("", "local"):
            yield "Volume", name


def _network_plugins(task: api.Task) -> Iterable[tuple[str, str]]:
    for attachment in task.networks:
        if name := attachment.network.driver_state.name:
            yield "Network", name
        if networks.is_local(attachment.network):  # only Docker Engines create local networks
            yield "Network", networks.OVERLAY


def _network_addresses(task: api.Task, full: AbstractSet[str]) -> Filter | None:
    """Reject nodes that would need a new address on a full network."""
    needed = (
        {attachment.network.id for attachment in task.networks if attachment.network.id in full}
        if full
        else ()
    )
    if not needed:
        return None
    names = sorted(
        attachment.network.spec.annotations.name
        for attachment in task.networks
        if attachment.network.id in needed
    )
    message = f"no free address on network {', '.join(names)} for {{}}"
    return Filter(
        lambda node: needed <= {attachment.network.id for attachment in node.node.attachments},
        message,
    )


def _encryption(task: api.Task) -> Filter | None:
    """Reject nodes without WireGuard, which would be isolated or send unencrypted traffic."""
    encrypted = [
        attachment.network
        for attachment in task.networks
        if networks.needs_wireguard(attachment.network)
    ]
    if not encrypted:
        return None
    names = ", ".join(sorted(network.spec.annotations.name for network in encrypted))
    message = (
        f"no WireGuard on {{}} for encrypted network {names}: install wireguard-tools and"
        " wireguard-go there"
    )
    return Filter(
        lambda node: bool(networks.wireguard_key(node.node)), message, (networks.WIREGUARD, names)
    )


def _engine(task: api.Task) -> Filter | None:
    if not task.spec.HasField("container"):
        return None
    if engine_of(task) is EngineKind.SUPERVISOR:
        return _NEEDS_HOST
    return _NEEDS_DOCKER


def _options(task: api.Task) -> Filter | None:
    """Reject the Docker Engine nodes, if they would ignore one of the task's options."""
    if not (names := ", ".join(option.label for option in options.needing_swarmd(task))):
        return None
    return Filter(
        lambda node: not nodes.is_foreign(node.node),
        f"{names} needs swarmd, which is missing on {{}}",
        ("options", names),
    )


def _sandbox(task: api.Task) -> Filter | None:
    level = confinement.level_of(task)
    if level is None:
        return None
    return Filter(
        lambda node: not confinement.why_unsupported(node.node, level),
        "cannot enforce the sandbox or mounts on {}",
        level,
    )


def _bind_address(task: api.Task) -> Filter | None:
    """Reject Docker Engines, unless a service from before 0.9.0 is on one of their networks."""
    if not listening.restricted(task.service_annotations) or tasks.is_host_process(task):
        return None
    if pairs.task_driver(task) == networks.OVERLAY:
        return None
    return Filter(
        lambda node: not networks.has_docker_overlay(node.node),
        "Docker Engine would ignore the address of a published port on {}",
        "bind address",
    )


def _constraints(task: api.Task) -> Filter | None:
    expressions = tuple(task.spec.placement.constraints)
    if not expressions:
        return None
    parsed = _parse_constraints(expressions)
    message = "scheduling constraints not satisfied on {}"
    return Filter(lambda node: constraints.matches(parsed, node.node), message, expressions)


@lru_cache(maxsize=1024)
def _parse_constraints(expressions: Sequence[str]) -> Sequence[constraints.Constraint]:
    """Parse constraints. Invalid ones are ignored here; the control API rejects them."""
    try:
        return constraints.parse(expressions)
    except constraints.InvalidConstraintError:
        return ()


def _platform(task: api.Task) -> Filter | None:
    required = frozenset(_platform_key(platform) for platform in task.spec.placement.platforms)
    if not required:
        return None

    def passes(node: NodeInfo) -> bool:
        if not node.node.description.HasField("platform"):
            return False
        arch, os = _platform_key(node.node.description.platform)
        # An empty architecture or OS is a wildcard.
        return not required.isdisjoint({(arch, os), (arch, ""), ("", os), ("", "")})

    return Filter(passes, "unsupported platform on {}", required)


def _platform_key(platform: api.Platform) -> tuple[str, str]:
    arch = platform.architecture
    return _ARCHITECTURE_ALIASES.get(arch, arch), platform.os


def _host_ports(demand: Demand) -> Filter | None:
    ports = demand.ports
    if not ports:
        return None
    message = "host-mode port already in use on {}"
    return Filter(lambda node: node.ports.keys().isdisjoint(ports), message)


def _max_replicas(demand: Demand) -> Filter | None:
    limit, service_id = demand.max_replicas, demand.group.service_id
    if not limit:
        return None
    message = Rejection.MAX_REPLICAS.text()
    return Filter(lambda node: node.by_service.get(service_id, 0) < limit, message)


def _cluster_volumes(task: api.Task, volumes: VolumeSet) -> Filter | None:
    if not cluster_mounts(task):
        return None
    reason = volumes.explain(task).replace("{", "{{").replace("}", "}}")  # names may contain braces
    message = "cannot fulfill requested CSI volume mounts on {}" + (
        f" ({reason})" if reason else ""
    )
    return Filter(lambda node: volumes.choose(task, node) is not None, message)
