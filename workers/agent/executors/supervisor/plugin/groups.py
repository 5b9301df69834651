"""The Supervisor process groups that hold tasks, one for each service."""

import math
from collections.abc import Callable
from typing import Any, Final

from supervisor.options import ProcessGroupConfig
from supervisor.process import ProcessGroup
from supervisor.states import ProcessStates, SupervisorStates

from workers.agent.executors.supervisor.plugin.process_table import ProcessTable
from workers.agent.executors.supervisor.plugin.task import TaskProcess
from workers.agent.executors.supervisor.plugin.task_config import PRIORITY

_TRANSITIONAL_STATES: Final = (
    ProcessStates.STARTING,
    ProcessStates.BACKOFF,
    ProcessStates.STOPPING,
)


class TaskGroup(ProcessGroup):  # type: ignore[misc]
    """The tasks of one service."""

    def __init__(self, config: "TaskGroupConfig") -> None:
        super().__init__(config)
        self.processes = ProcessTable(config.name)

    def transition(self) -> None:
        """Do nothing; see `_ChangingTasks`."""

    def get_dispatchers(self) -> dict[int, Any]:
        return {}  # `Dispatchers` polls them.

    def before_remove(self) -> None:
        self.config.on_remove(self)


class TaskGroupConfig(ProcessGroupConfig):  # type: ignore[misc]
    """A group that starts out empty and is filled at run time."""

    def __init__(self, options: Any, name: str, on_remove: Callable[[TaskGroup], None]) -> None:
        super().__init__(options, name, PRIORITY, [])
        self.on_remove = on_remove

    def make_group(self) -> TaskGroup:
        return TaskGroup(self)


class _ChangingTasks(ProcessGroup):  # type: ignore[misc]
    """The stand-in for all task groups in supervisord's loop. It skips the tasks that just run."""

    def __init__(self, options: Any) -> None:
        super().__init__(ProcessGroupConfig(options, "", -math.inf, []))  # the last one to stop
        self.tasks: dict[str, TaskProcess] = {}

    def transition(self) -> None:
        for task_id, process in list(self.tasks.items()):
            is_watched = process.settings.watchdog and not process.has_ended
            if process.state in _TRANSITIONAL_STATES or is_watched:
                with process.owner.guard(process):
                    process.transition()
            else:
                self.tasks.pop(task_id, None)


class TaskGroups:
    """Adds and removes groups as needed. `on_remove` receives the tasks of a removed group."""

    def __init__(self, supervisord: Any, on_remove: Callable[[str], None]) -> None:
        self._supervisord = supervisord
        self._on_remove = on_remove
        self._names: set[str] = set()
        self._changing = _ChangingTasks(supervisord.options)
        self._compare = supervisord.diff_to_active
        supervisord.diff_to_active = self._diff_without_tasks

    def select_for_loop(self) -> dict[str, Any]:
        """Return the groups that supervisord's loop has to visit."""
        groups = self._supervisord.process_groups
        is_stopping = self._supervisord.options.mood < SupervisorStates.RUNNING
        names = groups if is_stopping else groups.keys() - self._names
        return {"": self._changing} | {name: groups[name] for name in names}

    def on_change(self, process: TaskProcess) -> None:
        self._changing.tasks[process.settings.id] = process

    def add(self, process: TaskProcess) -> None:
        groups, name = self._supervisord.process_groups, process.settings.group
        while name in groups and not isinstance(groups[name], TaskGroup):
            name += "-tasks"  # A program in supervisord's configuration uses this name.
        if name not in groups:
            options = self._supervisord.options
            self._supervisord.add_process_group(TaskGroupConfig(options, name, self._forget))
            self._names.add(name)
        process.group = groups[name]
        process.group.processes[process.settings.name] = process
        process.group.config.process_configs.append(process.config)

    def remove(self, process: TaskProcess) -> None:
        group = process.group
        group.processes.discard(process.settings.name)
        group.config.process_configs.remove(process.config)
        if not group.processes and not group.processes.ended:
            self._supervisord.remove_process_group(group.config.name)

    def _forget(self, group: TaskGroup) -> None:
        self._names.discard(group.config.name)
        for process in group.processes.all():
            self._changing.tasks.pop(process.settings.id, None)
            self._on_remove(process.settings.id)

    def _diff_without_tasks(self) -> tuple[list[Any], list[Any], list[Any]]:
        """Prevent `supervisorctl update` from removing task groups, which are in no config file."""
        added, changed, removed = self._compare()
        return added, changed, [item for item in removed if not isinstance(item, TaskGroupConfig)]
