"""Check and create the data directory of a host process. Every method blocks."""

import os

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import one_off
from swarmd.rules.runtime import data_stamps, replica_data
from swarmd.rules.settings import options
from swarmd.state.artifact_dirs import ArtifactDirs, make_traversable
from swarmd.state.state_dir import PRIVATE_DIR
from workers.agent.data.directories import Directory, Obstacle
from workers.agent.executors.errors import NotReadyError, RejectedError
from workers.agent.executors.path_calls import accessing
from workers.agent.executors.supervisor import directories


class TaskData:
    """One task's use of its directory."""

    def __init__(self, task: api.Task, dirs: ArtifactDirs) -> None:
        self.directory = Directory(dirs, replica_data.used_by(task))
        self.owner: tuple[int, int] | None = None
        """The task's user and group, unless an earlier agent prepared it."""
        self._task = task
        self._lost_generation: int | None = None

    def provide(self, *, is_starting: bool) -> None:
        """Raise NotReadyError unless the directory is the expected one, or may be created.

        Only a start gives it a stamp, because a task that is rejected may try another node.
        """
        directory, may_create = self.directory, replica_data.has_directory(self._task)
        with accessing(directory.path):
            self._check()
            # A job that restores another service's data needs to own a new, empty directory.
            is_new = directory.is_new() or (may_create and not directory.path.exists())
            owner = self.owner if options.of_task(self._task).data_directory or is_new else None
            if owner:
                make_traversable(directory.path.parent)
                directory.record_mount()
            path = os.path.realpath(directory.path)
        if owner:
            directories.provide("data-directory", path, owner, PRIVATE_DIR)
        with accessing(directory.path):
            if is_starting and may_create and not directory.stamps.found():
                directory.record_state()

    def _check(self) -> None:
        directory, expected = self.directory, TaskLabel.DATA_STAMP.read(self._task)
        generation = directory.stamps.latest().generation
        obstacle = directory.obstacle(data_stamps.decode(expected))
        if obstacle and obstacle.is_loss:
            self._lost_generation = generation
        elif not obstacle and generation == self._lost_generation:
            obstacle = Obstacle("has reappeared but may be incomplete")
        if obstacle:
            error = RejectedError if one_off.is_one_off(self._task) else NotReadyError
            remedy = replica_data.advice(directory.replica)
            raise error(TaskCondition.DATA_WAIT.text(obstacle.text, remedy))
