"""The description of a process in a task, as the agent sends it to its helper processes."""

from dataclasses import dataclass, fields
from typing import Any, Self

from swarmd.system.processes.task_marks import INSTANCE_VARIABLE, Mark
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.spawn.setup import Setup


@dataclass(frozen=True, slots=True)
class Child:
    """The description of a process to start, prepared in full before the fork."""

    settings: ProgramSettings
    marks: dict[str, str]  # Extra environment variables that identify the task.
    join_files: list[str]  # The cgroup.procs files of its cgroups.
    parent: int = 0
    sees_mounts_of: int = 0  # For a health check, the PID whose namespaces it enters.
    network: str = ""  # The path of the task's network namespace, if it has one.
    sets_up_network: bool = False

    def to_dict(self) -> dict[str, Any]:
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return values | {"settings": self.settings.to_dict()}

    @classmethod
    def from_dict(cls, received: dict[str, Any]) -> Self:
        nested: dict[str, Any] = {"settings": ProgramSettings.from_dict(received["settings"])}
        return cls(**received | nested)

    def setup(self) -> Setup:
        settings = self.settings
        mark = Mark.of(settings.id, self.marks.get(INSTANCE_VARIABLE, ""), settings.stop_signal)
        return Setup(
            file=settings.file,
            argv=settings.argv,
            environment=settings.environment | self.marks,
            directory=settings.directory,
            umask=settings.umask,
            uid=settings.uid,
            gid=settings.gid,
            groups=settings.groups,
            capability_add=settings.capability_add,
            capability_drop=settings.capability_drop,
            no_new_privileges=settings.no_new_privileges,
            join_files=self.join_files,
            rlimits=[mark.limit, *settings.rlimits],
            oom_score_adj=settings.oom_score_adj,
            nice=settings.nice,
            sandbox=settings.sandbox,
            path_rules=[(str(rule.kind), *rule[1:]) for rule in settings.path_rules],
            volumes=settings.mounts,
            sees_mounts_of=self.sees_mounts_of,
            network=self.network,
            network_setup=settings.network_setup if self.sets_up_network else "",
            parent=self.parent,
        )
