"""The rule that keeps services on one node if they share localhost or a named volume.

Linked services form a group. Its home is the node to which a member is tied by its data or its
constraints. Without such a member, it is the node on which the group runs, and the group moves as a
whole if that node is drained or lost. A service belongs to no group if its spec spreads it, or if
it already ran apart from the others when the rule first applied to it.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import pairwise

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.replicas import traits
from swarmd.rules.scheduling import localhost
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.placement import affinity, fit, hosts, local_data
from workers.manager.common.placement.affinity import Affinity


@dataclass(frozen=True)
class Group:
    """Services that share a node. Those with data come first, and then the dependencies."""

    tx: ReadTx
    members: Sequence[api.Service]

    @cached_property
    def home(self) -> str:
        """The ID of the group's node, or "" if the next task may choose it."""
        if node_id := next(filter(None, map(self._required_node, self.members)), ""):
            return node_id
        current = [task for member in self.members for task in self.live_tasks(member)]
        returned = {
            (task.node_id, skipped)
            for task in filter(tasks.is_running, current)
            for skipped in TaskLabel.SKIPPED_NODES.read(task)
        }
        for task in current:
            node_id = self._position(task)
            # A member could not follow this task, and is back on the node that both came from.
            is_alone = (TaskLabel.PREVIOUS_NODE.read(task), node_id) in returned
            if node_id and node_id not in self._unfit and not is_alone:
                return node_id
        fitting = [node for node in self.tx.nodes.find() if node.id not in self._unfit]
        return fitting[0].id if self._unfit and not any(map(nodes.can_take_tasks, fitting)) else ""

    def bind(self, task: api.Task, own: Affinity, chosen: str = "") -> Affinity:
        """Return the affinity of a member's task. `chosen` is a home that is not stored yet."""
        if own.pinned or self._data_node(task):
            return own
        node = self.tx.nodes.get(hosts.node_for(self.tx, self.home or chosen, task))
        if node is None:
            preferred = "" if own.node_id in self._unfit else own.node_id
            return replace(own, node_id=preferred, skipped=own.skipped | self._unfit)
        if not fit.satisfies(task.spec, node):
            return own
        if node.id in own.skipped and node.id not in _used_nodes(self.tx, task.service_id):
            return own  # its program is not installed there
        return Affinity(node.id, pinned=True, cause=self.describe(task.service_id))

    def describe(self, service_id: str) -> str:
        """Return why a member stays on the group's node."""
        volumes = {member.id: affinity.volume_names(member.spec.task) for member in self.members}
        others = [member for member in self.members if member.id != service_id]
        for other in others:
            if shared := volumes[service_id] & volumes[other.id]:
                return f"it shares the volume {min(shared)} with {other.spec.annotations.name}"
        return f"it shares localhost with {others[0].spec.annotations.name}"

    def live_tasks(self, member: api.Service) -> list[api.Task]:
        """Return a member's tasks that should run and have not ended, newest first."""
        wanted = filter(tasks.is_wanted_job, self.tx.tasks.find(by.service(member.id)))
        return sorted(
            (task for task in wanted if not tasks.is_terminal(task)),
            key=tasks.created,
            reverse=True,
        )

    def _required_node(self, member: api.Service) -> str:
        candidates = [task for task in self.live_tasks(member) if not task.node_id]
        if has_data(member):  # it may be stopped
            first = traits.task_of(member.spec)
            first.service_id, first.slot = member.id, 1
            affinity.recall(self.tx, first)
            candidates.append(first)
        for task in candidates:
            own = affinity.resolve(self.tx, task)
            if node_id := own.node_id if own.pinned else self._data_node(task):
                return node_id
        return ""

    def _data_node(self, task: api.Task) -> str:
        node = self.tx.nodes.get(local_data.node_id(self.tx, task))
        return node.id if node is not None and local_data.may_return(task, node) else ""

    def _position(self, task: api.Task) -> str:
        """Return the node on which a task stays or is about to restart, or ""."""
        if task.node_id:
            return "" if self._is_leaving(task) else task.node_id
        node = self.tx.nodes.get(TaskLabel.PREVIOUS_NODE.read(task))
        if node is not None and nodes.is_rebooting(node) and not nodes.is_drained(node):
            return node.id  # a move could fail halfway, and would also interrupt the group
        if node is None or TaskLabel.MOVED_FROM.is_set(task) or not nodes.can_take_tasks(node):
            return ""
        return node.id

    def _is_leaving(self, task: api.Task) -> bool:
        node = self.tx.nodes.get(task.node_id)
        if node is None or nodes.is_drained(node):
            return True
        if nodes.is_down(node):
            return not TaskCondition.KEPT.holds(task.status)
        return nodes.is_paused(node) and (TaskLabel.MOVE.is_set(task) or tasks.belongs_to_job(task))

    @cached_property
    def _unfit(self) -> frozenset[str]:
        """The nodes that a member's constraints exclude. In a conflict, the earlier member wins."""
        fitting = all_nodes = self.tx.nodes.find()
        for member in self.members:
            fitting = [node for node in fitting if fit.satisfies(member.spec.task, node)] or fitting
        return frozenset({node.id for node in all_nodes} - {node.id for node in fitting})


class Groups:
    """The cluster's groups at one moment, each of which is computed on first use."""

    def __init__(self, tx: ReadTx) -> None:
        self._tx = tx
        self._known: dict[str, Group] = {}

    def of(self, service_id: str) -> Group | None:
        """Return the group with which a service has to share a node, if it has one."""
        if service_id not in self._known and service_id in self._neighbors:
            ids = dependencies.reachable(self._neighbors, service_id)
            members = _in_order(filter(None, map(self._tx.services.get, ids)))
            self._known |= dict.fromkeys(ids, Group(self._tx, members))
        return self._known.get(service_id)

    def resolve(self, task: api.Task) -> Affinity:
        """Return a task's affinity, including that of its group."""
        own, group = affinity.resolve(self._tx, task), self.of(task.service_id)
        return group.bind(task, own) if group else own

    @cached_property
    def _neighbors(self) -> dict[str, set[str]]:
        tx, graph = self._tx, dict[str, set[str]]()
        if len(tx.nodes.find()) > 1:
            for first, second in (*_localhost_pairs(tx), *_volume_pairs(tx)):
                graph.setdefault(first, set()).add(second)
                graph.setdefault(second, set()).add(first)
        return graph


def _localhost_pairs(tx: ReadTx) -> Iterator[tuple[str, str]]:
    links = find_links(tx)
    for client, server in links:
        is_spread = _is_spread(client) or _is_spread(server) or _has_replicated_data(server)
        if not (is_spread or _excludes(tx, client, server) or _runs_apart(tx, client, links)):
            yield client.id, server.id


def _volume_pairs(tx: ReadTx) -> Iterator[tuple[str, str]]:
    """Link the services of each named volume, unless they already have copies on several nodes."""
    users: dict[str, list[str]] = {}
    for service in tx.services.find():
        if service.spec.task.container.mounts and not _is_spread(service):
            for name in affinity.volume_names(service.spec.task):
                users.setdefault(name, []).append(service.id)
    for service_ids in users.values():
        if len(service_ids) > 1:
            used = {pin.node_id for key in service_ids for pin in tx.pins.find(by.service(key))}
            if sum(map(nodes.can_keep_tasks, filter(None, map(tx.nodes.get, used)))) <= 1:
                yield from pairwise(service_ids)


def find_links(tx: ReadTx) -> list[localhost.Link]:
    return localhost.find_links(tx.services.find(), tx.networks.find(by.name("host")))


def has_data(service: api.Service) -> bool:
    """Return whether the service's own files decide on its node."""
    uses_data = local_data.is_used_by(service.spec) or options.of_service(service.spec).data_from
    return affinity.has_pins(service) or bool(uses_data)


def mark(tx: ReadTx, task: api.Task, service: api.Service) -> None:
    """Record in a new task whether its service runs apart, so that no later move changes that."""
    if labels.DEPENDS_ON not in service.spec.annotations.labels:
        return
    needed, queue = {service.id: service}, [service]
    while queue:  # reading all services for each task would be slow
        for name in dependencies.read(queue.pop().spec):
            for other in tx.services.find(by.name(name)):
                if other.id not in needed:
                    needed[other.id] = other
                    queue.append(other)
    links = localhost.find_links(needed.values(), tx.networks.find(by.name("host")))
    if any(link.client.id == service.id for link in links):
        TaskLabel.APART.write(task, _runs_apart(tx, service, links))


def _runs_apart(tx: ReadTx, client: api.Service, links: Iterable[localhost.Link]) -> bool:
    own = tx.tasks.find(by.service(client.id))
    if (marked := next(filter(TaskLabel.APART.is_set, own), None)) is not None:
        return TaskLabel.APART.read(marked)
    for server in (link.server for link in links if link.client.id == client.id):
        if _is_spread(server):
            continue
        theirs = _last_nodes(tx.tasks.find(by.service(server.id)))
        used = _used_nodes(tx, server.id)  # its data may have moved a moment ago
        ours = _last_nodes(own)
        if len(theirs) > 1 or len(ours) > 1 or (used and not ours <= used):
            return True
    return False


def _excludes(tx: ReadTx, client: api.Service, server: api.Service) -> bool:
    """Return whether a client's constraints keep it off the node of its dependency."""
    node_ids = _last_nodes(tx.tasks.find(by.service(server.id)))
    used = filter(None, map(tx.nodes.get, node_ids))
    return not all(fit.satisfies(client.spec.task, node) for node in used)


def _last_nodes(history: Iterable[api.Task]) -> set[str]:
    """Return the node on which each replica last ran."""
    kept = (task for task in history if task.desired_state != api.TaskState.REMOVE)
    last = {task.slot: affinity.last_node(task) for task in sorted(kept, key=tasks.created)}
    return set(last.values()) - {""}


def _used_nodes(tx: ReadTx, service_id: str) -> set[str]:
    return set(map(affinity.last_node, tx.tasks.find(by.service(service_id)))) - {""}


def _is_spread(service: api.Service) -> bool:
    """Return whether the spec asks for several nodes, or its replicas cannot share one."""
    spec, placement = service.spec, service.spec.task.placement
    if services.is_per_node(service) or placement.preferences or placement.max_replicas:
        return True
    return 0 < traits.limit_per_node(traits.task_of(spec)) < spec.replicated.replicas


def _has_replicated_data(service: api.Service) -> bool:
    """Return whether several replicas have data of their own, as in a database cluster."""
    is_shared = options.of_service(service.spec).data_name
    return service.spec.replicated.replicas > 1 and has_data(service) and not is_shared


def _in_order(members: Iterable[api.Service]) -> list[api.Service]:
    def rank(member: api.Service) -> tuple[bool, int, str]:
        name = member.spec.annotations.name
        return not has_data(member), len(dependencies.reachable(graph, name)), name

    listed = list(members)
    graph = {member.spec.annotations.name: dependencies.read(member.spec) for member in listed}
    return sorted(listed, key=rank)
