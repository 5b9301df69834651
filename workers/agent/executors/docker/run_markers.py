"""Facts about one run of a container that the engine cannot store, as files in the task directory.

A marker holds the container's start time, so it stops applying once the container starts again.
"""

import enum
from pathlib import Path

from swarmd.state.state_dir import make_directory, replace_file
from swarmd.state.task_dirs import TaskDirs
from workers.agent.executors.docker.state import ContainerState


class RunMarker(enum.Enum):
    """The kinds of markers, by file name. Both methods block."""

    DISCARDED = "discarded-run"
    """The agent reset the task: the exited container may be started again."""
    INTERRUPTED = "interrupted-run"
    """The node was shut down without its agent: the exit status is not the task's own."""

    def write(self, directory: Path, state: ContainerState) -> None:
        """Write a marker that survives a reboot."""
        make_directory(directory)
        replace_file(directory / self.value, run_id(state))

    def applies(self, dirs: TaskDirs, task_id: str, state: ContainerState) -> bool:
        try:
            return dirs.find(task_id, self.value).read_bytes() == run_id(state)
        except OSError:
            return False


def run_id(state: ContainerState) -> bytes:
    """Return what identifies the container's latest run."""
    seconds, nanoseconds = state.started
    return f"{state.id} {seconds}.{nanoseconds:09}\n".encode()
