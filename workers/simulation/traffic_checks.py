"""The invariants of routing and DNS: `withdrawn`, `routes` and `rules`."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import conditions, nodes, tasks
from workers.simulation import connections, coverage
from workers.simulation.connections import Entry
from workers.simulation.engine import Process
from workers.simulation.host import Host
from workers.simulation.model import ClusterModel
from workers.simulation.monitor import Finding, Monitor
from workers.simulation.specs import INGRESS

_WITHDRAW_SECONDS: Final = 1.0
_ROUTE_SECONDS: Final = 3.0
_REPAIR_SECONDS: Final = 40.0  # more than the longest pause between two attempts


class TrafficChecks:
    """Compares the destinations of new connections with the processes that are running."""

    def __init__(self, monitor: Monitor, cluster: ClusterModel) -> None:
        self._monitor = monitor
        self._cluster = cluster
        self._hosts = monitor.faults.hosts
        self._serving_since: dict[Process, float] = {}
        self._reached: dict[Host, dict[Entry, list[Process]]] = {}
        for host in self._hosts.values():
            host.engine.on_stop.append(partial(self._check_signal, host))
            host.system.network.on_change = partial(self._check_change, host)

    async def poll(self) -> list[Finding]:
        return list(self._check_hosts())

    def _check_hosts(self) -> Iterator[Finding]:
        now, serving = self._monitor.now(), filter(self._is_serving, self._processes())
        self._serving_since = {key: self._serving_since.get(key, now) for key in serving}
        for host in self._hosts.values():
            self._reached[host] = {}
            for service_id, entry in self._entries(host):
                reached = self._reached[host][entry] = self._follow(entry, host)
                yield from self._check_withdrawn(host, entry, reached)
                yield from self._check_routed(host, entry, reached, service_id)
            if (
                self._monitor.faults.workload.healed.is_set()
                and host.node_id in self._cluster.nodes
            ):
                for difference in self._compare_with_view(host):
                    yield Finding("rules", f"{host.name}: {difference}", _REPAIR_SECONDS)

    def _check_signal(self, host: Host, process: Process) -> None:
        exemptions = {"host is impaired": not self._monitor.is_working(host)}
        is_routed = connections.installed_addresses(host) & set(process.addresses.values())
        if process.addresses and coverage.applies("withdrawn", exemptions) and is_routed:
            self._monitor.report("withdrawn", f"{process} is signalled while its host routes to it")

    def _check_withdrawn(
        self, client: Host, entry: Entry, reached: list[Process]
    ) -> Iterator[Finding]:
        has_healthy = any(process in self._serving_since for process in reached)
        for process in reached:
            task = self._cluster.tasks.get(process.task.id, process.task)
            is_unhealthy = has_healthy and conditions.is_unhealthy(task.status)
            if process.stopped_at is None and not (is_unhealthy and process.failed_checks):
                continue
            is_delayed = not all(map(self._monitor.is_settled, (client, self._host_of(process))))
            if coverage.applies("withdrawn", {"recent fault": is_delayed}):
                message = f"{client.name}: {entry} still routes to {process}"
                yield Finding("withdrawn", message, _WITHDRAW_SECONDS)

    def _check_routed(
        self, client: Host, entry: Entry, reached: list[Process], service_id: str
    ) -> Iterator[Finding]:
        is_settled = self._monitor.is_settled
        servers = [
            self._host_of(process)
            for process in self._serving_since
            if process.task.service_id == service_id and entry.network_id in process.addresses
        ]
        is_delayed = not (is_settled(client) and any(map(is_settled, servers)))
        if servers and coverage.applies("routes", {"recent fault": is_delayed}) and not reached:
            yield Finding("routes", f"{client.name}: {entry} routes to no task", _ROUTE_SECONDS)

    def _check_change(self, client: Host) -> None:
        """Check that no update interrupts a route even briefly, with or without a manager."""
        monitor, established = self._monitor, self._monitor.now() - _ROUTE_SECONDS
        before = self._reached.get(client, {})
        self._reached[client] = {key: before.get(key, []) for _, key in self._entries(client)}
        for entry, reached in self._reached[client].items():
            for process in reached:
                is_stable = self._serving_since.get(process, established) < established
                if not (is_stable and self._is_serving(process)):
                    continue
                ends = (client, self._host_of(process))
                is_calm = all(monitor.is_reachable(end) and monitor.is_working(end) for end in ends)
                applies = coverage.applies("routes", {"recent fault": not is_calm})
                if applies and not self._follow(entry, client):
                    monitor.report("routes", f"{client.name}: {entry} lost its route to {process}")

    def _compare_with_view(self, host: Host) -> Iterator[str]:
        if host.runtime is None:
            return
        view = host.runtime.routing.view.value
        routed = [task for task in view.tasks.values() if not task.starting]
        known = {address for task in routed for address in task.addresses.values()}
        for address in sorted(connections.installed_addresses(host) - known):
            yield f"a rule routes to {address}, which is not in the view"
        serving = {process.task.id for process in self._serving_since}
        for task_id in sorted(serving ^ {task.id for task in routed}):
            yield f"the view is wrong about task {task_id[:6]}"
        for service_id, entry in self._entries(host):
            coverage.evaluate("rules")
            listed = view.service_tasks(service_id)
            expected = {task.id for task in listed if entry.network_id in task.addresses}
            for task_id in sorted(expected ^ {item.task.id for item in self._reached[host][entry]}):
                yield f"{entry} and the view differ in task {task_id[:6]}"

    def _entries(self, client: Host) -> Iterator[tuple[str, Entry]]:
        """Yield the published ports, and the names that the host's tasks can resolve."""
        if (node := self._cluster.nodes.get(client.node_id)) is None or nodes.is_down(node):
            return
        own = (key for key in client.engine.alive if key.addresses and self._is_serving(key))
        networks = {INGRESS}.union(*(process.addresses for process in own))
        for service in self._cluster.services.values():
            for entry in connections.entries_of(service):
                if entry.network_id in networks:
                    yield service.id, entry

    def _follow(self, entry: Entry, client: Host) -> list[Process]:
        destinations = connections.follow(entry, client, self._hosts.values())
        return [
            process
            for process in self._processes()
            for port in (None, process.port)
            if (process.addresses.get(entry.network_id), port) in destinations
        ]

    def _processes(self) -> Iterator[Process]:
        for host in self._hosts.values():
            yield from (process for process in host.engine.alive if process.addresses)

    def _host_of(self, process: Process) -> Host:
        return self._hosts[process.task.node_id]

    def _is_serving(self, process: Process) -> bool:
        """Return whether a process is healthy and meant to run, according to all parties."""
        task = self._cluster.tasks.get(process.task.id)
        node = self._cluster.nodes.get(process.task.node_id)
        if not (task and node and process.is_running) or process.stopped_at is not None:
            return False
        status = self._host_of(process).status_of(task.id) or task.status
        return (
            node.status.state != api.NodeStatus.DOWN
            and not (process.failed_checks or self._host_of(process).is_shutting_down)
            and tasks.is_wanted_job(task)
            and not tasks.is_unreachable(task)
            and all(map(_is_healthy, (status, task.status)))
        )


def _is_healthy(status: api.TaskStatus) -> bool:
    is_running = status.state == api.TaskState.RUNNING
    return is_running and not (conditions.stop_reason(status) or conditions.is_unhealthy(status))
