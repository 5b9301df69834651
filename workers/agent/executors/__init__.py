"""The interfaces between the agent and the engines that run tasks.

An `Executor` represents one engine (supervisord or Docker Engine), and a `Controller` represents
one task on it. Controller methods are idempotent, because a restarted agent repeats them in order
for running tasks. The exceptions in `errors` determine what happens to a task after a failed call;
any other exception fails the task.

supervisord imports this module along with the plugin. The protobuf messages are therefore imported
only for type checking, which saves 8 MiB in a process that forks often.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from swarmd import api
    from swarmd.api.conditions import StopReason
    from workers.agent.artifacts.cache import ArtifactCache
    from workers.agent.artifacts.managers import Managers
    from workers.agent.common.reclaimer import Reclaimer, Shortage
    from workers.agent.executors.health import Health, Probe, Processes, Updates
    from workers.agent.executors.supervisor.messages import HeldSocket


@dataclass(frozen=True, slots=True)
class MountedVolume:
    """A cluster volume on this host: a directory, or a block device."""

    path: str
    is_block: bool = False


@dataclass(frozen=True, slots=True)
class AttachedNetwork:
    """A task's attachment to an overlay network on this host."""

    id: str
    name: str
    address: str
    """The task's IP address."""
    bridge: str
    subnet: str
    gateway: str
    """This node's IP address on the network."""
    mtu: int
    is_internal: bool = False
    is_ingress: bool = False


@dataclass(frozen=True, slots=True)
class Dependencies:
    """The resources that a task's spec refers to.

    Secrets and configs are keyed by ID. Volumes are in the order of the task's cluster mounts.
    """

    secrets: dict[str, api.Secret] = field(default_factory=dict)
    configs: dict[str, api.Config] = field(default_factory=dict)
    volumes: Sequence[MountedVolume] = ()
    networks: Sequence[AttachedNetwork] = ()
    artifacts: ArtifactCache | None = None
    update_filter: Callable[[], Awaitable[None]] | None = None
    """Installs the network isolation rules of a host process, once its cgroup exists."""
    find_task: Callable[[str], api.Task | None] = field(default=lambda _: None, compare=False)
    """Returns another task of this node by its ID."""
    report_delay: Callable[[str], None] = field(default=lambda _: None, compare=False)
    """Shows in the task's status why a call has not returned. An empty string clears it."""


class Controller(Protocol):
    """The lifecycle operations of one task on one engine."""

    async def update(self, task: api.Task) -> None:
        """Accept a newer version of the task, such as new labels or a new desired state."""

    async def prepare(self) -> None:
        """Validate and create the task. Raise RejectedError if it can never run on this node."""

    async def start(self) -> None:
        """Start the task and wait until it is running, though not necessarily healthy.

        Raise AlreadyStartedError if it was started earlier; the caller then proceeds to wait().
        """

    async def wait(self) -> None:
        """Wait for the task to exit. Raise ExitError if it fails."""

    async def shutdown(self) -> None:
        """Stop the task gracefully, kill it after its grace period, and wait for it to exit."""

    async def terminate(self) -> None:
        """Kill the task immediately."""

    async def reset(self) -> None:
        """Discard an exited or lost run, so that prepare() and start() run the task again.

        The task keeps its ID, logs and ports. The effect is persistent: the next calls are made on
        a new controller, possibly by a new agent. It is not an error if the task was never
        prepared, was already reset, or was lost in a reboot.
        """

    async def remove(self) -> None:
        """Remove the task and its logs from this host, if they exist."""

    async def close(self) -> None:
        """Release the controller's resources. The task keeps running."""

    async def container_status(self) -> api.ContainerStatus:
        """Return the PID and exit code, or an empty status if the task was not created yet."""

    def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:
        """Stream the task's output in blocks, filtered by `options`."""


@runtime_checkable
class Monitored(Controller, Protocol):
    """A controller that reports on its task during start() and wait(), but never stops it."""

    async def wait_stop_reason(self) -> tuple[StopReason, str] | None:
        """Wait until the task is stopping or must stop, and return why, with an error or "".

        Return None once that can no longer happen.
        """

    async def watch_health(self, initial: Health) -> Updates | None:
        """Return the results of the task's health command, or None if it has none."""

    async def processes(self) -> Processes:
        """Locate the task for a built-in health check."""


@runtime_checkable
class RunsChecks(Monitored, Protocol):
    """A controller whose health command runs whenever the agent requests it."""

    def health_probe(self) -> Probe | None:
        """Return a function that runs the task's health command, or None if it has none."""


@runtime_checkable
class PublishesPorts(Controller, Protocol):
    """A controller whose engine allocates host ports for the task."""

    async def port_status(self) -> api.PortStatus | None:
        """Return the task's published ports, or None if none were allocated."""


@runtime_checkable
class RecordsExit(Controller, Protocol):
    """A controller whose engine records the time of an exit, even while no agent is running."""

    async def exited_at(self) -> float:
        """Return the Unix time at which the task exited, or 0 if it has not."""


@runtime_checkable
class RunsBuild(Controller, Protocol):
    """A controller whose task may have an image that was built on this host."""

    async def build(self) -> api.TaskStatus.Build | None:
        """Return the local build of a prepared task, if it has one."""


@runtime_checkable
class Reloadable(Controller, Protocol):
    """A controller that can signal a running task and change its files."""

    async def signal(self, signum: int) -> None:
        """Send a signal to the main process. Raise ExecutorError if it is not running."""

    async def replace_files(self) -> None:
        """Write the secrets and configs that the controller was created with."""


@runtime_checkable
class RunsCommands(Controller, Protocol):
    """A controller that supports reload and stop commands."""

    async def run_reload_command(self) -> None:
        """Run the task's reload command. Raise ExecutorError with its output if it fails."""

    async def stop_problem(self) -> str:
        """Return why the finished shutdown was not graceful, or "" if nothing is known."""


class Executor(Protocol):
    """An engine that runs tasks on this host."""

    address: str
    """The address in --engine-addr syntax, such as supervisor:///path or unix:///path."""

    async def run(self) -> None:
        """Maintain the engine connection until cancelled. Start this before using the engine."""

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the engine's plugins, labels and resources to the node description."""

    async def configure(self, node: api.Node) -> None:
        """Set the node object that is used to expand templates."""

    def accepts(self, task: api.Task) -> bool:
        """Return whether this engine runs this kind of task."""

    def controller(self, task: api.Task, dependencies: Dependencies, directory: Path) -> Controller:
        """Create a controller for the task.

        The controller creates the task's `directory` and deletes it when the task is removed.
        """


@runtime_checkable
class FindsStrays(Protocol):
    """An executor whose tasks may still run although the task database lists them as lost."""

    def restore(self, tasks: Sequence[api.Task]) -> None:
        """Receive the contents of an intact task database, before `run`."""


@runtime_checkable
class SweepsOrphans(Protocol):
    """An executor whose engine may still have tasks that the task database has lost."""

    def adopt(self, task_ids: Iterable[str]) -> None:
        """Declare all existing tasks, and remove any other task of this node from the engine."""


@runtime_checkable
class HoldsSockets(Protocol):
    """An executor whose engine keeps the listening sockets of services open between tasks."""

    async def held_sockets(self) -> list[HeldSocket]:
        """Return the open sockets, or raise TemporaryError."""

    async def close_sockets(self, sockets: list[HeldSocket]) -> None:
        """Close those of the sockets that no task uses, or raise ExecutorError."""


FindUnusedImages = Callable[[set[str]], Awaitable[set[str]]]
"""Selects the image identifiers that the cluster does not need, or raises SwarmError."""


@runtime_checkable
class StoresImages(Protocol):
    """An executor whose engine keeps images on a disk."""

    def image_directories(self) -> list[Path]:
        """Return the directories of this host in which the engine stores images and volumes."""

    async def clean_images(self, managers: Managers, reclaimer: Reclaimer) -> None:
        """Remove the unused images that this node has pulled or kept, until cancelled."""

    async def free_images(self, managers: Managers, shortage: Shortage) -> None:
        """Remove images that can be pulled again, while the shortage persists."""
