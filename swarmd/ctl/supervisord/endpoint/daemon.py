"""Supervisor's main loop, with the stack's programs in place of its own."""

# ruff: noqa: G004, G010 - the logger is Supervisor's

import json
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

from supervisor import events
from supervisor.options import EventListenerPoolConfig
from supervisor.process import ProcessGroup
from supervisor.states import SupervisorStates
from supervisor.supervisord import Supervisor

from swarmd import api
from swarmd.api import tasks
from swarmd.api.lifecycle import stopping
from swarmd.api.replicas import slots
from swarmd.api.replicas.state import Replica
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.supervisord import log_files, operations, programs
from swarmd.ctl.supervisord.checks import Checks
from swarmd.ctl.supervisord.endpoint import limits
from swarmd.ctl.supervisord.endpoint.cluster import Cluster
from swarmd.ctl.supervisord.endpoint.process import Process
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user
from swarmd.ctl.supervisord.source import Source
from swarmd.errors import SwarmError

_REREAD_SECONDS: Final = 30.0


@dataclass(slots=True)
class Change:
    """A start or stop, which collects its processes until the loop's next iteration."""

    operation: Callable[..., Any]
    selection: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    error: str | None = None
    """None until the manager has responded."""


class Group(ProcessGroup):  # type: ignore[misc]
    """The processes of one or more services. They keep running when the endpoint exits."""

    def __init__(self, name: str) -> None:
        super().__init__(SimpleNamespace(name=name, priority=0, process_configs=()))
        self.services: list[api.Service] = []

    def stop_all(self) -> None:
        pass

    def get_unstopped_processes(self) -> list[Process]:
        return []


class Daemon(Supervisor):  # type: ignore[misc]
    """Runs the event listeners, and keeps the other groups equal to the stack."""

    def __init__(
        self,
        options: Any,
        settings: EndpointSettings,
        variables: Mapping[str, str],
        cluster: Cluster,
    ) -> None:
        super().__init__(options)
        self.cluster = cluster
        self.log_budget = limits.LogBudget()
        self._settings = settings
        self._variables = variables
        self._source: Source | None = None
        self._next_read = 0.0
        self._declared: list[api.ServiceSpec] = []
        self._processes: dict[str, list[Process]] = {}  # by service ID
        self._changes: list[Change] = []
        self._reloading: set[str] = set()
        self._poll = options.poller.poll
        options.poller.poll = self._wait
        options.poller.register_readable(cluster.wakeup)
        cluster.on_services, cluster.on_tasks = self._update_groups, self._observe
        self._start_listeners()
        self._update_groups()

    def _wait(self, seconds: float) -> tuple[list[int], list[int]]:
        """Poll like Supervisor, but notice the end of a start or stop without its delay."""
        readable, writable = self._poll(limits.shortest_delay(seconds))
        self.log_budget.remaining = limits.MAX_LOG_BYTES
        self.cluster.receive()
        now = time.time()
        self._observe(
            [
                key
                for key, processes in self._processes.items()
                if any((due := item.due_at) and due <= now for item in processes)
            ]
        )
        return [number for number in readable if number != self.cluster.wakeup], writable

    def tick(self, now: float | None = None) -> None:
        super().tick(now)
        if self._source is None and time.monotonic() > self._next_read:
            self._start_listeners()
        try:
            if self.options.mood == SupervisorStates.RESTARTING:  # after SIGHUP
                self.options.mood = SupervisorStates.RUNNING
                self.reload()
            self._continue_reload()
        except SwarmError as error:
            self.options.logger.critical(f"reload failed: {error}")
        while self._changes:
            change = self._changes.pop(0)
            call = partial(change.operation, selection=change.selection)
            self.cluster.submit(call, partial(setattr, change, "error"))
        if self.cluster.is_upgraded:  # the node restarts this process with the new version
            self.options.mood = SupervisorStates.SHUTDOWN

    def request(self, operation: Callable[..., Any], process: Process) -> Change:
        """Add a process to the next start or stop."""
        if not self._changes or self._changes[-1].operation is not operation:
            self._changes.append(Change(operation))
        self._changes[-1].selection[process.service.spec.annotations.name].add(process.member.slot)
        return self._changes[-1]

    def _update_groups(self) -> None:
        services = {item.spec.annotations.name: item for item in self.cluster.services.values()}
        for spec in () if self.cluster.has_had_manager else self._declared:
            # The node has no record of a program without tasks.
            name = spec.annotations.name
            services.setdefault(name, api.Service(id=name, spec=stopping.stopped(spec)))
        known, self._processes = self._processes, {}
        groups: dict[str, Group] = {}
        changed = []
        for service in services.values():
            if identity := programs.identify(service.spec):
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
        self, processes: list[Process], service: api.Service, identity: programs.Identity
    ) -> None:
        members = list(programs.members(service.spec))
        while len(processes) > len(members):
            processes.pop().observe(None, ())
        processes += (Process(self.options, self.cluster) for _ in members[len(processes) :])
        for process, member in zip(processes, members, strict=True):
            process.configure(service, identity, member)

    def _replace_groups(self, groups: Mapping[str, Group]) -> None:
        for name, group in list(self.process_groups.items()):
            if isinstance(group, Group) and name not in groups:
                super().remove_process_group(name)
        for name, group in groups.items():
            if name not in self.process_groups:
                events.notify(events.ProcessGroupAddedEvent(name))
            if isinstance(self.process_groups.get(name, group), Group):
                self.process_groups[name] = group

    def _observe(self, service_ids: Collection[str]) -> None:
        for processes in filter(None, map(self._processes.get, service_ids)):
            service, by_slot = processes[0].service, defaultdict(list)
            own = list(filter(tasks.belongs_to_service, self.cluster.tasks[service.id].values()))
            for task in own:
                by_slot[task.slot].append(task)
            is_local = not self.cluster.has_manager
            facts = slots.Facts(service, own, now=time.time(), is_local=is_local)
            replicas = {slot.key: Replica(slot) for slot in slots.group(facts)}
            for process in processes:
                process.observe(replicas.get(process.member.slot), by_slot[process.member.slot])

    def _start_listeners(self) -> None:
        """Read the files for the first time. The programs are served even if that fails."""
        self._next_read = time.monotonic() + _REREAD_SECONDS
        try:
            self._read()
        except SwarmError as error:
            self.options.logger.critical(f"event listeners are not running: {error}")
        for config in self.options.process_group_configs:
            if isinstance(config, EventListenerPoolConfig):
                self.add_process_group(config)

    def _read(self) -> Stack:
        source, owner = Source(self._settings, self._variables), find_user(self._settings.owner)
        stack, checks = source.convert(self._deployed()), Checks(self._settings)
        checks.check_rights(stack.services.values(), source.listeners)
        checks.conclude()
        for pool in source.listeners:
            pool.options = self.options
            for process in pool.process_configs:
                process.options, process.uid = self.options, owner.uid or process.uid
        for notice in filter(None, (*stack.notices, self._describe_fixed(source))):
            self.options.logger.warn(notice)
        self._source, self._declared = source, list(stack.services.values())
        self.options.process_group_configs = source.parsed.process_group_configs
        return stack

    def _describe_fixed(self, source: Source) -> str:
        """Return a message if the files change a server, which only an admin may do."""
        new = [item | {"password": item["password"] or ""} for item in source.parsed.server_configs]
        if json.loads(json.dumps(new)) == self.options.server_configs:
            return ""
        return f"to change a socket, port or password, run `swarmd deploy {self._settings.file}`"

    def _deployed(self) -> list[api.ServiceSpec]:
        return [service.spec for service in self.cluster.services.values()]

    def reread(self) -> list[list[str]]:
        """Read the files, and return the added, changed and removed groups."""
        specs = programs.by_group(
            self.cluster.call(partial(operations.resolve, stack=self._read()))
        )
        new = {
            config.name: config
            for config in self.options.process_group_configs
            if config.name in specs or isinstance(config, EventListenerPoolConfig)
        }

        def has_changed(name: str) -> bool:
            if not isinstance(group := self.process_groups[name], Group):
                return bool(group.config != new[name])
            deployed = (service.spec for service in group.services)
            return _comparable(deployed) != _comparable(specs.get(name, ()))

        return [
            [name for name in new if name not in self.process_groups],
            [name for name in new if name in self.process_groups and has_changed(name)],
            [name for name in self.process_groups if name not in new],
        ]

    def add_process_group(self, config: Any) -> bool:
        if isinstance(config, EventListenerPoolConfig) or config.name in self.process_groups:
            return bool(super().add_process_group(config))
        assert self._source is not None
        stack, checks = self._source.convert(self._deployed(), config.name), Checks(self._settings)
        checks.check_rights(stack.services.values(), ())
        checks.conclude()
        log_files.create(stack.services.values())
        self.cluster.call(partial(operations.add, stack=stack), is_change=True)
        return True

    def remove_process_group(self, name: str) -> bool:
        if not isinstance(group := self.process_groups[name], Group):
            return bool(super().remove_process_group(name))
        if ProcessGroup.get_unstopped_processes(group):
            return False
        self.cluster.call(partial(operations.remove, services=group.services), is_change=True)
        log_files.remove_automatic(service.spec for service in group.services)
        return True

    def reload(self) -> None:
        """Begin to replace every group with its current definition. An invalid file stops none."""
        added, *_ = self.reread()
        if self._source and (refusal := self._describe_fixed(self._source)):
            raise SwarmError(refusal)
        self._reloading = {*added, *self.process_groups}
        for group in self.process_groups.values():
            group.stop_all()
            for process in group.processes.values() if isinstance(group, Group) else ():
                self.request(operations.stop, process)

    def _continue_reload(self) -> None:
        configs = {config.name: config for config in self.options.process_group_configs}
        if self._changes:
            return
        for name in [*(self._reloading - configs.keys()), *configs]:
            group = self.process_groups.get(name)
            if name in self._reloading and not (
                group and ProcessGroup.get_unstopped_processes(group)
            ):
                self._reloading.remove(name)
                if group:
                    self.remove_process_group(name)
                if name in configs:
                    self.add_process_group(configs[name])


def _comparable(specs: Iterable[api.ServiceSpec]) -> dict[str, api.ServiceSpec]:
    """Leave out what a stop, a start or another group's priority changes."""
    return {
        spec.annotations.name: operations.with_dependencies(stopping.started(spec), ())
        for spec in specs
    }
