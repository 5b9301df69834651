"""Supervisor's main loop, with the stack's programs in place of its own."""

# ruff: noqa: G004, G010 - the logger is Supervisor's

import contextlib
import json
import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from supervisor.options import EventListenerPoolConfig
from supervisor.process import ProcessGroup
from supervisor.states import SupervisorStates
from supervisor.supervisord import Supervisor

from swarmd import api
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.supervisord import log_files, operations, programs, unit_settings
from swarmd.ctl.supervisord.checks import Checks
from swarmd.ctl.supervisord.settings import EndpointSettings, find_user
from swarmd.ctl.supervisord.source import Source
from swarmd.errors import SwarmError
from swarmd.rules import defaults, labels, supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.state.stack_gates import Phase
from swarmd.state.stack_units import StackUnit
from swarmd.supervisor_endpoint import callers, limits
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.supervisor_endpoint.confinement import Confinement
from swarmd.supervisor_endpoint.groups import Group, Groups
from swarmd.supervisor_endpoint.process import Process
from swarmd.supervisor_endpoint.unfinished_stops import UnfinishedStops
from swarmd.system.service_managers.supervisor_loop import run_loop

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
        passwords: Mapping[str, str],
        cluster: Cluster,
        confinement: Confinement,
    ) -> None:
        """Start the listeners. `passwords` are the variables that only a secret stores."""
        super().__init__(options)
        self.cluster = cluster
        self.confinement = confinement
        self.log_budget = limits.LogBudget()
        self.unfinished_stops = UnfinishedStops(cluster, settings.stack)
        self.enter_phase: Callable[[Phase], None] = lambda _: None
        self.on_valid_files: Callable[[], None] = lambda: None
        self._settings = settings
        self._passwords = passwords
        self._source: Source | None = None
        self._next_read = 0.0
        self._groups = Groups(self.process_groups, options, cluster)
        self._pools: dict[str, Any] = {}
        """The groups of event listeners."""
        self._outdated: list[str] = []
        self._changes: list[Change] = []
        self._last_stop: Change | None = None
        self._awaits_programs = False
        self._poll = options.poller.poll
        options.poller.poll = self._wait
        options.poller.register_readable(cluster.wakeup)
        self.start_listeners()
        self._groups.update()

    @property
    def is_ending(self) -> bool:
        """Whether the stack or the endpoint is stopping, so that no client can start a program."""
        return self.cluster.is_stopping or self.options.mood == SupervisorStates.SHUTDOWN

    def runforever(self) -> None:
        run_loop(self, lambda: self._pools)  # the node runs the other groups

    def _wait(self, seconds: float) -> tuple[list[int], list[int]]:
        """Poll like Supervisor, but notice the end of a start or stop without its delay."""
        readable, writable = self._poll(limits.shortest_delay(seconds))
        self.log_budget.remaining = limits.MAX_LOG_BYTES
        self.cluster.receive()
        self._groups.observe_starts()
        return [number for number in readable if number != self.cluster.wakeup], writable

    def tick(self, now: float | None = None) -> None:
        self.cluster.serve_requests()
        # A listener's calls fail during a stop, so no tick is sent then, or queued until then.
        if self.options.mood != SupervisorStates.SHUTDOWN:
            super().tick(now)
            for pool in self._pools.values():
                pool.transition()
        if self._source is None and time.monotonic() > self._next_read:
            self.start_listeners()
        try:
            if self.options.mood == SupervisorStates.RESTARTING:  # after SIGHUP
                self.options.mood = SupervisorStates.RUNNING
                self.request_phase(Phase.CHECKING)
            self._finish_removals()
        except SwarmError as error:
            self.options.logger.critical(f"failed to change the groups: {error}")
        self.unfinished_stops.save()  # before the stops that it lists are stored
        while self._changes:
            self._submit(self._changes.pop(0))
        if self.cluster.is_upgraded:  # the node restarts this process with the new version
            self.exit()

    def _submit(self, change: Change) -> None:
        """Send a change. The start of a `restart` must not fail once its stop has been stored."""
        last, is_stop = self._last_stop, change.operation is operations.stop
        self._last_stop = change if is_stop else None
        call = partial(change.operation, selection=change.selection)
        is_patient = not is_stop and last is not None and not last.error
        on_done = partial(setattr, change, "error")
        self.cluster.submit(call, change.selection, on_done, is_patient=is_patient)

    def exit(self, *, awaits_programs: bool = False) -> None:
        """End the loop. The listeners get the programs' last events if it `awaits_programs`."""
        self.options.mood, self._awaits_programs = SupervisorStates.SHUTDOWN, awaits_programs

    def ordered_stop_groups_phase_1(self) -> None:
        if not self._awaits_programs:
            super().ordered_stop_groups_phase_1()

    def ordered_stop_groups_phase_2(self) -> None:
        if not self._awaits_programs:
            super().ordered_stop_groups_phase_2()

    def shutdown_report(self) -> Any:
        return self._awaits_programs or super().shutdown_report()

    def request_phase(self, phase: Phase) -> None:
        """Begin a stop or a reload, or raise SwarmError."""
        try:
            self.cluster.as_node(partial(self.enter_phase, phase))
        except OSError as error:
            raise SwarmError(f"cannot close the stack's gate: {error}") from error

    def programs(self) -> list[Process]:
        groups = (item for item in self.process_groups.values() if isinstance(item, Group))
        return [process for group in groups for process in group.processes.values()]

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
                tasks = [item.view.task for item in self.programs() if item.is_alive]
                channel.caller = cluster.as_node(partial(callers.find, channel.socket, tasks))
            for task_id, pids in (
                channel.caller.items() if cluster.has_manager or only is None else ()
            ):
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
            self.cluster.change(partial(operations.stop, selection=selection), selection)

    def remove_listeners(self) -> bool:
        """Stop the event listeners, and return whether all of them have exited."""
        for group in self._pools.values():
            group.stop_all()
        return all(map(self.remove_process_group, list(self._pools)))

    def start_listeners(self) -> None:
        """Read the files for the listeners. The programs are served even if that fails."""
        self._next_read = time.monotonic() + _REREAD_SECONDS
        try:
            self._read()
        except SwarmError as error:
            self.options.logger.critical(f"event listeners are not running: {error}")
        for config in self.options.process_group_configs:
            if isinstance(config, EventListenerPoolConfig):
                self.add_process_group(config)

    def _read(self) -> Stack:
        settings = self._settings
        record = self.cluster.as_node(
            partial(StackUnit.read, self.cluster.state_dir, settings.stack)
        )
        settings = unit_settings.with_last_start(settings, record)
        source = Source(settings, {**settings.variables, **self._passwords}, record)
        log_files.set_umask(source.umask)
        stack, checks = source.convert(self._deployed()), Checks(settings, self.confinement.view)
        self.cluster.as_node(partial(self._parse, source))
        checks.check_source(source)
        checks.check_rights(stack.services, self._deployed())
        checks.conclude()
        self.confinement.disable_logs(source.listener_processes)
        owner = find_user(settings.owner)
        for pool in source.listeners:
            pool.options = self.options
            for process in pool.process_configs:
                process.options, process.uid = self.options, owner.uid or process.uid or 0
        for notice in filter(None, (*stack.notices, self._describe_fixed(source))):
            self.options.logger.warn(notice)
        self.cluster.begin_revision()
        self._source, self._groups.declared = source, list(stack.services.values())
        self.options.process_group_configs = source.parsed.process_group_configs
        return stack

    def _parse(self, source: Source) -> None:
        """In the unit's view, Supervisor would reject the files for a log in a hidden directory."""
        with self._settings.as_owner():
            _ = source.parsed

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
        with contextlib.suppress(OSError):
            self.cluster.as_node(self.on_valid_files)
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
        if config.name in self.process_groups:
            return False
        if isinstance(config, EventListenerPoolConfig):
            super().add_process_group(config)
            self._pools[config.name] = self.process_groups[config.name]
            return True
        assert self._source is not None
        stack = self._source.convert(self._deployed(), config.name)
        checks = Checks(self._settings, self.confinement.view)
        checks.check_rights(stack.services, self._deployed())
        checks.conclude()
        log_files.create(stack.services.values())
        try:
            self._remove(config.name, kept=stack.services)
            self.cluster.change(partial(operations.add, stack=stack), stack.services)
        finally:
            self._groups.hidden.pop(config.name, None)
            self._groups.refresh([config.name])
        return True

    def remove_process_group(self, name: str) -> bool:
        if not isinstance(group := self.process_groups[name], Group):
            return self._remove_pool(name)
        if ProcessGroup.get_unstopped_processes(group):
            return False
        if name in self._outdated:
            # An `add` is about to follow, and the services should keep their history and logs.
            self._outdated.remove(name)
            self._groups.hidden[name] = time.monotonic() + _ADD_SECONDS
            self._groups.refresh([name])
        else:
            self._remove(name)
        return True

    def _remove_pool(self, name: str) -> bool:
        if not super().remove_process_group(name):
            return False
        del self._pools[name]
        self._groups.refresh([name])  # a program may have the same name
        return True

    def _remove(self, group: str, kept: Collection[str] = ()) -> None:
        members = self._groups.services(group)
        if services := [item for item in members if item.spec.annotations.name not in kept]:
            self.cluster.change(partial(operations.remove, services=services), _names(services))
            log_files.remove_automatic(service.spec for service in services)

    def _finish_removals(self) -> None:
        for name, deadline in list(self._groups.hidden.items()):
            if time.monotonic() > deadline and self.cluster.has_manager:
                self._remove(name)
                del self._groups.hidden[name]

    def check_files(self) -> None:
        """Raise SwarmError if a reload could not apply the files."""
        stack = self._read()
        if self.cluster.has_manager:
            self.cluster.call(partial(operations.preview, stack=stack))
        if self._source and (refusal := self._describe_fixed(self._source)):
            raise SwarmError(refusal)

    def apply_files(self, *, keeps_names: bool) -> str:
        """Store the files' programs, and return what was not applied, or ""."""
        stack, cluster = self._read(), self.cluster
        specs = _comparable(cluster.call(partial(operations.preview, stack=stack)))
        deployed = _comparable(self._deployed())
        started = {spec.annotations.name for spec in self._deployed() if not stopping.is_off(spec)}
        changed = {
            name: spec
            for name, spec in stack.services.items()
            if specs[name] != deployed.get(name)
            or (stopping.is_off(spec) and name in started and not keeps_names)
        }
        removed = [
            service
            for service in cluster.services.values()
            if service.spec.annotations.name not in specs
            and supervisor_programs.identify(service.spec.annotations)
        ]
        rejected = set[str]()
        if keeps_names and (changed or removed):
            changes = {name: specs.get(name) for name in (*changed, *_names(removed))}
            find = partial(operations.find_rejected, stack=self._settings.stack, changes=changes)
            rejected = cluster.call(find)
            changed = {name: spec for name, spec in changed.items() if name not in rejected}
            removed = [item for item in removed if item.spec.annotations.name not in rejected]
        # As in an update, the changed groups get processes without a past.
        self._groups.hidden = dict.fromkeys(programs.by_group(changed.values()), math.inf)
        self._groups.update()
        try:
            if removed:
                remove = partial(operations.remove, services=removed)
                cluster.change(remove, _names(removed), is_large=True)
                log_files.remove_automatic(service.spec for service in removed)
            if changed:
                log_files.create(changed.values())
                add = partial(operations.add, stack=replace(stack, services=changed))
                cluster.change(add, changed, is_large=True)
        finally:
            self._groups.hidden.clear()
            self._groups.update()
        assert self._source is not None
        notes = [self._describe_fixed(self._source)]
        if rejected:
            notes.append(
                f"the changes to {', '.join(sorted(rejected))} were not applied, because a rollback"
                " has undone them; `supervisorctl update` applies them again"
            )
        return "; ".join(filter(None, notes))

    def drop_dependencies(self) -> None:
        if any(labels.DEPENDS_ON in spec.annotations.labels for spec in self._deployed()):
            drop = partial(operations.drop_dependencies, stack=self._settings.stack)
            self.cluster.change(drop, _names(self.cluster.services.values()), is_large=True)


def _names(services: Iterable[api.Service]) -> list[str]:
    return [service.spec.annotations.name for service in services]


def _comparable(specs: Iterable[api.ServiceSpec]) -> dict[str, api.ServiceSpec]:
    """Leave out what a stop or a start changes, and the labels that depend on the version."""
    result = {}
    for spec in specs:
        copy = result[spec.annotations.name] = operations.without_dependencies(
            stopping.started(spec)
        )
        copy.annotations.labels.pop(supervisor_programs.LOG_UMASK, None)
    return result
