"""Keep Supervisor's table of groups equal to the stack's services."""

import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from types import SimpleNamespace
from typing import Any

from supervisor import events
from supervisor.process import ProcessGroup

from swarmd import api
from swarmd.api import supervisor_programs, tasks
from swarmd.api.lifecycle import stopping
from swarmd.api.replicas import slots
from swarmd.api.replicas.state import Replica
from swarmd.ctl.supervisord import programs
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
        self._processes: dict[str, list[Process]] = {}  # by service ID
        cluster.on_services, cluster.on_tasks = self.update, self._observe

    def services(self, group: str) -> list[api.Service]:
        return [
            service
            for service in self._cluster.services.values()
            if (identity := supervisor_programs.identify(service.spec.annotations))
            and identity.group == group
        ]

    def observe_starts(self) -> None:
        """Update the processes that have now run for their `startsecs`."""
        now = time.time()
        for service_id, processes in self._processes.items():
            if any((due := process.due_at) and due <= now for process in processes):
                self._observe([service_id])

    def update(self) -> None:
        services = {item.spec.annotations.name: item for item in self._cluster.services.values()}
        for spec in () if self._cluster.has_had_manager else self.declared:
            # The node has no record of a program without tasks.
            name = spec.annotations.name
            services.setdefault(name, api.Service(id=name, spec=stopping.stopped(spec)))
        known, self._processes = self._processes, {}
        groups: dict[str, Group] = {}
        changed = []
        for service in services.values():
            if (
                identity := supervisor_programs.identify(service.spec.annotations)
            ) and identity.group not in self.hidden:
                group = groups.setdefault(identity.group, Group(identity.group))
                group.config.priority = identity.group_priority
                group.services.append(service)
                processes = self._processes[service.id] = known.pop(service.id, [])
                if not processes or processes[0].service != service:
                    self._configure(processes, service, identity)
                    changed.append(service.id)
                for process in processes:
                    process.group, group.processes[process.config.name] = group, process
        for process in (item for processes in known.values() for item in processes):
            process.observe(None, ())
        self._replace_groups(groups)
        self._observe(changed)

    def _configure(
        self, processes: list[Process], service: api.Service, identity: supervisor_programs.Identity
    ) -> None:
        members = list(programs.members(service.spec))
        while len(processes) > len(members):
            processes.pop().observe(None, ())
        processes += (Process(self._options, self._cluster) for _ in members[len(processes) :])
        for process, member in zip(processes, members, strict=True):
            process.configure(service, identity, member)

    def _replace_groups(self, groups: Mapping[str, Group]) -> None:
        for name, group in list(self._table.items()):
            if isinstance(group, Group) and name not in groups:
                del self._table[name]
                events.notify(events.ProcessGroupRemovedEvent(name))
        for name, group in groups.items():
            if name not in self._table:
                events.notify(events.ProcessGroupAddedEvent(name))
            if isinstance(self._table.get(name, group), Group):
                self._table[name] = group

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
