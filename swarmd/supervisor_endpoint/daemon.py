"""Supervisor's main loop, with the stack's programs in place of its own."""

# ruff: noqa: G004, G010 - the logger is Supervisor's

import json
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from supervisor.options import EventListenerPoolConfig
from supervisor.process import ProcessGroup
from supervisor.states import SupervisorStates
from supervisor.supervisord import Supervisor

from swarmd import api
from swarmd.api import defaults
from swarmd.api.lifecycle import stopping
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.supervisord import log_files, operations, programs
from swarmd.ctl.supervisord.checks import Checks
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user
from swarmd.ctl.supervisord.source import Source
from swarmd.errors import SwarmError
from swarmd.supervisor_endpoint import callers, limits
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.supervisor_endpoint.groups import Group, Groups
from swarmd.supervisor_endpoint.process import Process

_ADD_SECONDS: Final = 10.0
_REREAD_SECONDS: Final = 30.0
_CALLER_SECONDS: Final = 600.0  # in addition to the time that all programs may need to stop


@dataclass(slots=True)
class Change:
    """A start or stop, which collects its processes until the loop's next iteration."""

    operation: Callable[..., Any]
    selection: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    error: str | None = None
    """None until the manager has responded."""


class Daemon(Supervisor):  # type: ignore[misc]
    """Runs the event listeners, and applies the files to the stack."""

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
        self._groups = Groups(self.process_groups, options, cluster)
        self._outdated: list[str] = []
        self._changes: list[Change] = []
        self._reloading: set[str] = set()
        self._poll = options.poller.poll
        options.poller.poll = self._wait
        options.poller.register_readable(cluster.wakeup)
        self._start_listeners()
        self._groups.update()

    def _wait(self, seconds: float) -> tuple[list[int], list[int]]:
        """Poll like Supervisor, but notice the end of a start or stop without its delay."""
        readable, writable = self._poll(limits.shortest_delay(seconds))
        self.log_budget.remaining = limits.MAX_LOG_BYTES
        self.cluster.receive()
        self._groups.observe_starts()
        return [number for number in readable if number != self.cluster.wakeup], writable

    def tick(self, now: float | None = None) -> None:
        super().tick(now)
        if self._source is None and time.monotonic() > self._next_read:
            self._start_listeners()
        try:
            if self.options.mood == SupervisorStates.RESTARTING:  # after SIGHUP
                self.options.mood = SupervisorStates.RUNNING
                self.reload()
            self._finish_removals()
            if self._reloading and self.cluster.has_manager and self._continue_reload():
                self.cluster.wake()
        except SwarmError as error:
            self.options.logger.critical(f"failed to change the groups: {error}")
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

    def spare_caller(self, only: Process | None = None) -> None:
        """Let the current client finish its command, before it stops one process or all of them."""
        channel, cluster = limits.Channel.current, self.cluster
        try:
            if channel.caller is None:
                channel.caller = {}  # a failure is not repeated for each program
                groups = (item for item in self.process_groups.values() if isinstance(item, Group))
                processes = (item for group in groups for item in group.processes.values())
                tasks = [
                    item.view.task for item in processes if item.is_alive and item.view.task.id
                ]
                channel.caller = cluster.as_node(partial(callers.find, channel.socket, tasks))
            for task_id, pids in channel.caller.items() if cluster.has_manager else ():
                stop_time = sum(defaults.stop_grace(spec.task) for spec in self._deployed())
                seconds = stop_time + _CALLER_SECONDS
                is_own = only is None or only.view.task.id == task_id
                cluster.as_node(partial(callers.spare, task_id, pids, seconds, from_stop=is_own))
        except (OSError, SwarmError) as error:
            self.options.logger.warn(f"a client may be stopped with its program: {error}")

    def stop_now(self, processes: Iterable[Any]) -> None:
        """Store the stop of the replicas among these processes, or raise SwarmError."""
        selection = defaultdict(list)
        for process in processes:
            if isinstance(process, Process) and process.is_wanted:
                selection[process.service.spec.annotations.name].append(process.member.slot)
        if selection:
            self.cluster.call(partial(operations.stop, selection=selection), is_change=True)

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
        self._source, self._groups.declared = source, list(stack.services.values())
        self.options.process_group_configs = source.parsed.process_group_configs
        return stack

    def _describe_fixed(self, source: Source) -> str:
        """Return a message if the files have a change that only an admin may apply."""
        new = [item | {"password": item["password"] or ""} for item in source.parsed.server_configs]
        has_servers = json.loads(json.dumps(new)) == self.options.server_configs
        if has_servers and source.daemon_options == self._settings.daemon:
            return ""
        return f"[supervisord] or a server has changed: run `swarmd deploy {self._settings.file}`"

    def _deployed(self) -> list[api.ServiceSpec]:
        return [service.spec for service in self.cluster.services.values()]

    def reread(self) -> list[list[str]]:
        """Read the files, and return the added, changed and removed groups."""
        specs = programs.by_group(
            self.cluster.call(partial(operations.preview, stack=self._read()))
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

        self._outdated = [name for name in new if name in self.process_groups and has_changed(name)]
        return [
            [name for name in new if name not in self.process_groups],
            self._outdated,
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
        try:
            self._remove(config.name, kept=stack.services)
            self.cluster.call(partial(operations.add, stack=stack), is_change=True)
        finally:
            self._groups.hidden.pop(config.name, None)
            self._groups.update()
        return True

    def remove_process_group(self, name: str) -> bool:
        if not isinstance(group := self.process_groups[name], Group):
            return bool(super().remove_process_group(name))
        if ProcessGroup.get_unstopped_processes(group):
            return False
        if name in self._outdated:
            # An `add` is about to follow, and the services should keep their history and logs.
            self._outdated.remove(name)
            self._groups.hidden[name] = time.monotonic() + _ADD_SECONDS
            self._groups.update()
        else:
            self._remove(name)
        return True

    def _remove(self, group: str, kept: Collection[str] = ()) -> None:
        members = self._groups.services(group)
        if services := [item for item in members if item.spec.annotations.name not in kept]:
            self.cluster.call(partial(operations.remove, services=services), is_change=True)
            log_files.remove_automatic(service.spec for service in services)

    def _finish_removals(self) -> None:
        for name, deadline in list(self._groups.hidden.items()):
            if time.monotonic() > deadline and self.cluster.has_manager:
                self._remove(name)
                del self._groups.hidden[name]

    def reload(self, *, has_client: bool = False) -> None:
        """Begin to replace every group with its current definition. An invalid file stops none."""
        added, _, removed = self.reread()
        if self._source and (refusal := self._describe_fixed(self._source)):
            raise SwarmError(refusal)
        if has_client:
            self.spare_caller()
        self.stop_now(
            item for group in self.process_groups.values() for item in group.processes.values()
        )
        for group in self.process_groups.values():
            group.stop_all()
        self._outdated = [name for name in self.process_groups if name not in removed]
        self._reloading = {*added, *self.process_groups}

    def _continue_reload(self) -> bool:
        """Replace one group that has stopped, so that clients are served in between."""
        configs = {config.name: config for config in self.options.process_group_configs}
        for name in [*(self._reloading - configs.keys()), *configs]:
            group = self.process_groups.get(name)
            if name in self._reloading and (group is None or self.remove_process_group(name)):
                self._reloading.remove(name)
                if name in configs:
                    self.add_process_group(configs[name])
                return True
        return False


def _comparable(specs: Iterable[api.ServiceSpec]) -> dict[str, api.ServiceSpec]:
    """Leave out what a stop, a start or another group's priority changes."""
    return {
        spec.annotations.name: operations.with_dependencies(stopping.started(spec), ())
        for spec in specs
    }
