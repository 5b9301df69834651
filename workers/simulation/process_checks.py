"""The invariants of hung and unhealthy processes: `unhealthy`, `independent` and `listed`."""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import HealthAction
from workers.simulation import coverage
from workers.simulation.checker import Checker
from workers.simulation.engine import Process
from workers.simulation.host import Host
from workers.simulation.monitor import Finding, Monitor

_VERDICT_SECONDS: Final = 20.0  # simulated health checks need at most 9 s
_PREPARE_SECONDS: Final = 8.0
_REPORT_SECONDS: Final = 1.0


class ProcessChecks:
    """Compares the reports of agents and the manager with the processes."""

    def __init__(self, monitor: Monitor, checker: Checker) -> None:
        self._monitor = monitor
        self._checker = checker
        self._hosts = monitor.faults.hosts
        for host in self._hosts.values():
            host.engine.on_stop.append(partial(self._check_signal, host))

    async def poll(self) -> list[Finding]:
        findings = list(self._check_hosts())
        if control := self._monitor.faults.manager.control:
            request = api.ListServiceStatusesRequest(services=self._checker.cluster.services)
            findings += self._check_listing(await control.ListServiceStatuses(request, None))
        return findings

    def _check_hosts(self) -> Iterator[Finding]:
        for host in self._hosts.values():
            if host.is_up and self._monitor.is_working(host):
                yield from self._check_verdicts(host)
            if self._monitor.faults.workload.hung_paths:
                yield from self._check_preparations(host)

    def _check_signal(self, host: Host, process: Process) -> None:
        """Record a stop for which health checks are the only possible reason."""
        assigned = host.runtime.tasks.assigned() if host.runtime else ()
        task = next((task for task in assigned if task.id == process.task.id), None)
        if (
            task
            and tasks.is_wanted_job(task)
            and process.failed_checks
            and not host.is_shutting_down
        ):
            self._checker.stopped_as_unhealthy.add(task.id)
            status = host.status_of(task.id)
            has_run = status is not None and status.state == api.TaskState.RUNNING
            if has_run and options.of_task(task).health_action is HealthAction.WITHDRAW:
                self._monitor.report("unhealthy", f"{process} is stopped instead of withdrawn")

    def _check_verdicts(self, host: Host) -> Iterator[Finding]:
        for process in host.engine.alive:
            if process.is_hung and (status := host.status_of(process.task.id)):
                coverage.evaluate("unhealthy")
                is_noticed = process.stopped_at is not None or conditions.is_unhealthy(status)
                if status.state == api.TaskState.RUNNING and not is_noticed:
                    message = f"agent {host.starts} of {host.name} ignores that {process} hangs"
                    yield Finding("unhealthy", message, _VERDICT_SECONDS)

    def _check_preparations(self, host: Host) -> Iterator[Finding]:
        for task, status in host.runtime.tasks.task_statuses() if host.runtime else ():
            path = task.spec.container.dir
            exemptions = {
                "recent fault": not self._monitor.is_settled(host) or host.is_shutting_down,
                "own service hangs": any(
                    other.behaviour.hangs_preparing and other.task.service_id == task.service_id
                    for other in host.engine.processes.values()
                ),
            }
            is_hung = path in self._monitor.faults.workload.hung_paths
            is_waiting = status.state == api.TaskState.PREPARING
            is_explained = is_hung and conditions.TaskCondition.HUNG_PATH.detail(status) == path
            if replica_data.used_by(task) in self._checker.cluster.doubtful_data:
                is_explained |= conditions.TaskCondition.DATA_WAIT.holds(status)
            if coverage.applies("independent", exemptions) and is_waiting and not is_explained:
                cause = f"does not name {path}" if is_hung else "waits for another service's path"
                yield Finding("independent", f"task {task.id[:6]} {cause}", _PREPARE_SECONDS)

    def _check_listing(self, listing: api.ListServiceStatusesResponse) -> Iterator[Finding]:
        cluster = self._checker.cluster
        possible, alive = Counter[str](), Counter[str]()
        for task in filter(tasks.is_running, cluster.tasks.values()):
            node, host = cluster.nodes.get(task.node_id), self._hosts.get(task.node_id)
            if node and host and node.status.state != api.NodeStatus.DOWN:
                possible[task.service_id] += 1
                process = host.engine.processes.get(task.id)
                is_alive = process is not None and process.is_running and process.stopped_at is None
                is_known = coverage.applies(
                    "listed", {"recent fault": not self._monitor.is_settled(host)}
                )
                alive[task.service_id] += is_alive or not is_known
        for status in listing.statuses:
            key, count = status.service_id, status.running_tasks
            name = cluster.services[key].spec.annotations.name
            if count > possible[key]:
                yield Finding("listed", f"{name} counts a task on a node that is down")
            elif count > alive[key]:
                yield Finding("listed", f"{name} counts a dead or stopping task", _REPORT_SECONDS)
