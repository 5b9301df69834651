"""Keep Supervisor's table of groups equal to the stack's services."""

import time
from collections import defaultdict
from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

from supervisor import events
from supervisor.process import ProcessGroup

from swarmd import api
from swarmd.api import tasks
from swarmd.ctl.supervisord import programs
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.replicas import slots
from swarmd.rules.replicas.state import Replica
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.supervisor_endpoint.process import Process


class Group(ProcessGroup):  # type: ignore[misc]
    """The processes of one or more services. They keep running when the endpoint exits."""

    def __init__(self, name: str) -> None:
        super().__init__(SimpleNamespace(name=name, priority=0, process_configs=()))
        self.services: list[api.Service] = []

    def stop_all(self) -> None:
        pass

    def get_unstopped_processes(self) -> list[Process]:
        return []


class Groups:
    """The groups of programs in a table that also has the listener pools."""

    def __init__(self, table: dict[str, Any], options: Any, cluster: Cluster) -> None:
        self.declared: list[api.ServiceSpec] = []
        """The programs in the files."""
        self.hidden: dict[str, float] = {}
        """The groups between the `remove` and the `add` of an update, with their deadlines."""
        self._table = table
        self._options = options
        self._cluster = cluster
        self._members: defaultdict[str, dict[str, api.Service]] = defaultdict(dict)
        """The services of each group by ID, also if it is hidden."""
        self._group_names: dict[str, str] = {}  # by service ID
        self._shown: dict[str, Group] = {}
        self._processes: dict[str, list[Process]] = {}  # by service ID
        self._starting: set[str] = set()  # the services with a process that is due
        cluster.on_services, cluster.on_tasks = self.update, self._observe

    def services(self, group: str) -> list[api.Service]:
        """Return a group's deployed services."""
        members = self._members.get(group, {})
        return [service for key, service in members.items() if key in self._cluster.services]

    def observe_starts(self) -> None:
        """Update the processes that have now run for their `startsecs`."""
        now = time.time()
        for service_id in list(self._starting):
            times = [due for item in self._processes.get(service_id, ()) if (due := item.due_at)]
            if not times:
                self._starting.remove(service_id)
            elif min(times) <= now:
                self._observe([service_id])

    def update(self, service_ids: Collection[str] | None = None) -> None:
        """Follow the creation, change or removal of these services, or of any."""
        services = self._cluster.services
        if not self._cluster.has_had_manager:
            services = services | self._undeployed()
        names = []
        for key in {**services, **self._group_names} if service_ids is None else service_ids:
            service = services.get(key)
            identity = supervisor_programs.identify(service.spec.annotations) if service else None
            previous = self._group_names.pop(key, None)
            if previous is not None and not (identity and identity.group == previous):
                del self._members[previous][key]
                names.append(previous)
            if service and identity:
                self._group_names[key] = identity.group
                self._members[identity.group][key] = service
                names.append(identity.group)
        self.refresh(dict.fromkeys(names))

    def refresh(self, names: Collection[str]) -> None:
        """Build these groups again, after a change to their services or to `hidden`."""
        previous = (self._shown.pop(name) for name in names if name in self._shown)
        known = {
            item.id: self._processes.pop(item.id) for group in previous for item in group.services
        }
        changed = []
        for name in names:
            if not self._members[name]:
                del self._members[name]
            elif name not in self.hidden:
                changed += self._build(name, known)
        for process in (item for processes in known.values() for item in processes):
            process.observe(None, ())
        self._replace_groups(names)
        self._observe(changed)

    def _undeployed(self) -> dict[str, api.Service]:
        """Return stand-ins for the programs without tasks, of which the node has no record."""
        known = {service.spec.annotations.name for service in self._cluster.services.values()}
        return {
            name: api.Service(id=name, spec=stopping.stopped(spec))
            for spec in self.declared
            if (name := spec.annotations.name) not in known
        }

    def _build(self, name: str, known: dict[str, list[Process]]) -> list[str]:
        """Create a group, taking its processes from `known`. Return the changed services' IDs."""
        group = self._shown[name] = Group(name)
        changed = []
        for service in self._members[name].values():
            identity = supervisor_programs.identify(service.spec.annotations)
            assert identity is not None
            group.config.priority = identity.group_priority
            group.services.append(service)
            processes = self._processes[service.id] = known.pop(service.id, [])
            if not processes or processes[0].service != service:
                self._configure(processes, service, identity)
                changed.append(service.id)
            for process in processes:
                process.group, group.processes[process.config.name] = group, process
        return changed

    def _configure(
        self, processes: list[Process], service: api.Service, identity: supervisor_programs.Identity
    ) -> None:
        members = list(programs.members(service.spec))
        while len(processes) > len(members):
            processes.pop().observe(None, ())
        processes += (Process(self._options, self._cluster) for _ in members[len(processes) :])
        for process, member in zip(processes, members, strict=True):
            process.configure(service, identity, member)

    def _replace_groups(self, names: Collection[str]) -> None:
        for name in names:
            if name not in self._shown and isinstance(self._table.get(name), Group):
                del self._table[name]
                events.notify(events.ProcessGroupRemovedEvent(name))
        for name in filter(self._shown.__contains__, names):
            if name not in self._table:
                self._table[name] = self._shown[name]
                events.notify(events.ProcessGroupAddedEvent(name))
            elif isinstance(self._table[name], Group):  # a listener pool keeps its name
                self._table[name] = self._shown[name]

    def _observe(self, service_ids: Collection[str]) -> None:
        for processes in filter(None, map(self._processes.get, service_ids)):
            service, by_slot = processes[0].service, defaultdict(list)
            own = list(filter(tasks.belongs_to_service, self._cluster.tasks[service.id].values()))
            for task in own:
                by_slot[task.slot].append(task)
            is_local = not self._cluster.has_manager
            facts = slots.Facts(service, own, now=time.time(), is_local=is_local)
            replicas = {slot.key: Replica(slot) for slot in slots.group(facts)}
            for process in processes:
                process.observe(replicas.get(process.member.slot), by_slot[process.member.slot])
            self._starting.add(service.id)
