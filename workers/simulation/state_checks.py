"""The invariants `state` and `alerts`, which compare the manager's answers with the processes."""

from collections.abc import Iterator
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.replicas.state import State
from swarmd.rules.replicas.summary import Summary
from swarmd.store import Store, by
from workers.manager.reports.states import StateCache
from workers.simulation import coverage, model
from workers.simulation.engine import Process
from workers.simulation.model import ClusterModel
from workers.simulation.monitor import Finding, Monitor

_REPORT_SECONDS: Final = 3.0
_STABLE_SECONDS: Final = 70.0
_ALERT_SECONDS: Final = 310.0
_INTERVAL_SECONDS: Final = 2.0


class StateChecks:
    """Also records the releases whose processes have worked, for `old-release`."""

    def __init__(self, monitor: Monitor, cluster: ClusterModel) -> None:
        self._monitor = monitor
        self._cluster = cluster
        self._cache: tuple[Store, StateCache] | None = None
        self._working_since: dict[object, float] = {}
        self._findings: list[Finding] = []
        self._next_poll = 0.0

    async def poll(self) -> list[Finding]:
        if (now := self._monitor.now()) >= self._next_poll:
            self._next_poll, self._findings = now + _INTERVAL_SECONDS, await self._find()
        return self._findings

    async def _find(self) -> list[Finding]:
        monitor, manager = self._monitor, self._monitor.faults.manager
        known, self._working_since = self._working_since, {}
        hosts = list(filter(None, map(monitor.faults.hosts.get, self._cluster.nodes)))
        if (store := manager.store) is None or not all(map(monitor.is_settled, hosts)):
            coverage.exempt("state", "recent fault")
            return []
        if self._cache is None or self._cache[0] is not store:
            self._cache = store, StateCache(store)
        processes = [process for host in hosts for process in host.engine.processes.values()]
        findings: list[Finding] = []
        for summary in await self._cache[1].read(manager.clock.now()):
            service = summary.service
            own = [process for process in processes if process.task.service_id == service.id]
            alive = {
                item.task.id: item for item in own if item.is_running and item.stopped_at is None
            }
            findings += _check_states(summary, alive)
            if services.is_replicated(service) and store.view().settings.get("alert_command"):
                findings += _check_alert(store, service, list(alive.values()))
            self._note_working(service, own, list(alive.values()), known)
        return findings

    def _note_working(
        self,
        service: api.Service,
        own: list[Process],
        alive: list[Process],
        known: dict[object, float],
    ) -> None:
        cluster, now = self._cluster, self._monitor.now()
        releases = cluster.releases[service.id]
        if not releases or cluster.worked.get(service.id) == len(releases) - 1:
            return
        is_settled = not (services.update_paused(service) or services.update_in_progress(service))
        if runs.has_schedule(service):
            proof = [
                item
                for item in own
                if item.exit_code == 0
                and item.stopped_at is None
                and item.task.spec_version == service.spec_version
                and not tasks.is_failure_hook(item.task)
            ][:1]
        else:
            proof = alive if is_settled and _are_all_well(service, alive) else []
        if proof and all(model.release_of(item.task) == releases[-1] for item in proof):
            key = len(releases), *(item.pid for item in proof), service.id
            since = self._working_since[key] = known.get(key, now)
            if now - since > defaults.monitor(service.spec.update) + _REPORT_SECONDS:
                cluster.worked[service.id] = len(releases) - 1


def _is_well(process: Process) -> bool:
    return not (process.is_hung or process.failed_checks or process.behaviour.hangs_starting)


def _are_all_well(service: api.Service, alive: list[Process]) -> bool:
    slots = {item.task.slot for item in alive if _is_well(item)}
    return len(slots) == len(alive) == service.spec.replicated.replicas


def _check_states(summary: Summary, alive: dict[str, Process]) -> Iterator[Finding]:
    for replica in summary.replicas:
        coverage.evaluate("state")
        process, subject = alive.get(replica.task.id), f"{replica.name} is {replica.state}"
        if replica.state is State.RUNNING and process is None:
            yield Finding("state", f"{subject} without {replica.task.id[:6]}", _REPORT_SECONDS)
        elif replica.state is not State.RUNNING and process and _is_well(process):
            yield Finding("state", f"{subject}, but {process} works", _STABLE_SECONDS)


def _check_alert(store: Store, service: api.Service, alive: list[Process]) -> Iterator[Finding]:
    coverage.evaluate("alerts")
    name, topic = service.spec.annotations.name, store.view().alerts.get(f"service/{service.id}")
    if topic and not topic.latest.resolved:
        if _are_all_well(service, alive):
            message = f"{name} has {topic.latest.event}, but {[item.pid for item in alive]} work"
            yield Finding("alerts", message, _STABLE_SECONDS)
        return
    stored = store.view().tasks.find(by.service(service.id))
    finished = {task.slot for task in stored if task.status.state == api.TaskState.COMPLETE}
    if len(finished | {item.task.slot for item in alive}) < service.spec.replicated.replicas:
        message = f"version {service.spec_version.index} of {name} is down without an alert"
        yield Finding("alerts", message, _ALERT_SECONDS)
