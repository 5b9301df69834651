"""The Supervisor process groups that hold tasks, one for each service."""

from collections.abc import Callable
from typing import Any, Final

from supervisor.options import ProcessGroupConfig
from supervisor.process import ProcessGroup
from supervisor.states import ProcessStates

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
        # Most tasks are skipped in each iteration. A transition can remove a task from the table.
        changing = [
            task
            for task in self.processes.values()
            if task.state in _TRANSITIONAL_STATES or task.settings.watchdog
        ]
        for process in changing:
            with process.owner.guard(process):
                process.transition()

    def get_dispatchers(self) -> dict[int, Any]:
        return {}  # `Dispatchers` polls them.

    def before_remove(self) -> None:
        for process in self.processes.all():
            self.config.on_remove(process.settings.id)


class TaskGroupConfig(ProcessGroupConfig):  # type: ignore[misc]
    """A group that starts out empty and is filled at run time."""

    def __init__(self, options: Any, name: str, on_remove: Callable[[str], None]) -> None:
        super().__init__(options, name, PRIORITY, [])
        self.on_remove = on_remove

    def make_group(self) -> TaskGroup:
        return TaskGroup(self)


class TaskGroups:
    """Adds and removes groups as needed. `on_remove` receives the tasks of a removed group."""

    def __init__(self, supervisord: Any, on_remove: Callable[[str], None]) -> None:
        self._supervisord = supervisord
        self._on_remove = on_remove
        self._compare = supervisord.diff_to_active
        supervisord.diff_to_active = self._diff_without_tasks

    def add(self, process: TaskProcess) -> None:
        groups, name = self._supervisord.process_groups, process.settings.group
        while name in groups and not isinstance(groups[name], TaskGroup):
            name += "-tasks"  # A program in supervisord's configuration uses this name.
        if name not in groups:
            options = self._supervisord.options
            self._supervisord.add_process_group(TaskGroupConfig(options, name, self._on_remove))
        process.group = groups[name]
        process.group.processes[process.settings.name] = process
        process.group.config.process_configs.append(process.config)

    def remove(self, process: TaskProcess) -> None:
        group = process.group
        group.processes.discard(process.settings.name)
        group.config.process_configs.remove(process.config)
        if not group.processes and not group.processes.ended:
            self._supervisord.remove_process_group(group.config.name)

    def _diff_without_tasks(self) -> tuple[list[Any], list[Any], list[Any]]:
        """Prevent `supervisorctl update` from removing task groups, which are in no config file."""
        added, changed, removed = self._compare()
        return added, changed, [item for item in removed if not isinstance(item, TaskGroupConfig)]
