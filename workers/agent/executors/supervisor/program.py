"""A task's spec as the settings of a program; pure: what the host knows comes in as arguments."""

import errno
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

from swarmd import api
from swarmd.api import defaults, host_tasks, networks, options, resources
from swarmd.api.engines import EngineKind, engine_of
from swarmd.errors import InvalidArgumentError
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.lookup import TaskContext
from workers.agent.executors.supervisor.messages import Limits, ProgramSettings

CREDENTIALS: Final = "CREDENTIALS_DIRECTORY"  # systemd's name for it
DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
STARTED_MARKER: Final = "started"
_HOST: Final = api.PortConfig.PublishMode.HOST
_OWN_NETWORK: Final = "host"
_NANO: Final = 1_000_000_000
_LONGEST_GRACE: Final = 1e8  # seconds, three years: longer ones overflow timers
_T = TypeVar("_T")
_P = ParamSpec("_P")


def _rejecting(ask: Callable[_P, _T]) -> Callable[_P, _T]:
    """The control API refuses the same before a service is made; older services may have it."""

    def asked(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return ask(*args, **kwargs)
        except InvalidArgumentError as error:
            raise RejectedError(str(error)) from error

    return asked


stop_signal = _rejecting(host_tasks.stop_signal)
rlimits = _rejecting(host_tasks.rlimits)
rotation = _rejecting(host_tasks.rotation)
health_command = _rejecting(host_tasks.health_command)


def accepts(task: api.Task) -> bool:
    """Whether a task is a host process."""
    return engine_of(task) is EngineKind.SUPERVISOR


def check(task: api.Task, container: api.ContainerSpec) -> None:
    """Raises RejectedError for what no host process can have, naming the field and the reason."""
    for network in (one.network for one in task.networks):
        name = network.spec.annotations.name
        if network.driver_state.name != networks.NODES and name != _OWN_NETWORK:
            raise RejectedError(
                f"networks: {name}: a host process can be on its host's own, and on those that"
                " swarmd's nodes carry"
            )
    _rejecting(host_tasks.check)(task.spec, container, log_driver(task))
    _rejecting(options.check_task)(task)


def argv(container: api.ContainerSpec) -> list[str]:
    """Command and args; args alone are a command too."""
    return [*container.command, *container.args]


def names(task: api.Task) -> tuple[str, str]:
    """The program's group and its name in it, which supervisorctl shows as group:name."""
    service = task.service_annotations.name or task.service_id or "tasks"
    return re.sub(r"[^\w.-]", "_", service), f"{task.slot or task.node_id or 0}.{task.id}"


def environment(
    task: api.Task,
    container: api.ContainerSpec,
    context: TaskContext,
    credentials: str = "",
    port: int = 0,
) -> dict[str, str]:
    """Return the environment: defaults, generic resources, the spec's env, then env files."""
    account = context.account
    found = {
        "PATH": DEFAULT_PATH,
        "HOME": account.home,
        "USER": account.name,
        "LOGNAME": account.name,
    }
    if credentials:
        found[CREDENTIALS] = credentials
    if context.runtime_directories:
        found["RUNTIME_DIRECTORY"] = ":".join(context.runtime_directories)
    found |= resources.environment(task.assigned_generic_resources, "DOCKER_RESOURCE")
    for entry in container.env:
        name, equals, value = entry.partition("=")
        if equals and name:
            found[name] = value
        else:
            found.pop(name, None)  # a name alone takes a variable away, as in Docker
    found |= context.file_variables
    if port:  # also where the spec has one: it was written for a single task a node
        found["PORT"] = str(port)
    return found


def limits(task: api.Task, container: api.ContainerSpec, unavailable: Mapping[str, str]) -> Limits:
    """The limits of its cgroup; raises RejectedError where this host cannot enforce them."""
    asked = task.spec.resources.limits
    found = Limits(
        cpus=max(0, asked.nano_cpus) / _NANO,
        memory_bytes=max(0, asked.memory_bytes),
        pids=max(0, container.pidsLimit),
    )
    for controller in found.controllers():
        if controller in unavailable:
            why = unavailable[controller]
            if os.strerror(errno.EACCES) in why:
                why = f"only a node that runs as root can set one ({why})"
            raise RejectedError(f"{controller} limit: {why}")
    return found


def has_volumes(container: api.ContainerSpec) -> bool:
    return any(mount.type == api.Mount.CLUSTER for mount in container.mounts)


def mounts(
    container: api.ContainerSpec, volumes: Sequence[MountedVolume], uid: int
) -> list[tuple[str, str, bool]]:
    """Each cluster volume as source, target, and whether it is read-only.

    `uid` is the user of the supervisord, which mounts them.
    """
    wanted = [mount for mount in container.mounts if mount.type == api.Mount.CLUSTER]
    if len(wanted) != len(volumes):
        raise RejectedError(f"mounts: {wanted[-1].target}: the task was given no volume for it")
    for mount in wanted:
        if not mount.target.startswith("/") or not mount.target.strip("/"):
            raise RejectedError(f"mounts: {mount.target}: the target is not an absolute path")
        if uid:
            raise RejectedError(
                f"mounts: {mount.target}: root alone can mount it for a process, and this node's"
                f" supervisord runs as user {uid}"
            )
    pairs = zip(wanted, volumes, strict=True)
    return [(volume.path, mount.target, mount.readonly) for mount, volume in pairs]


def port_status(task: api.Task, port: int) -> api.PortStatus | None:
    """Where others find its ports, if its node chose one for it."""
    if not port:
        return None
    found = api.PortStatus()
    own = {(one.target_port, one.protocol): one for one in task.endpoint.ports}
    for published in own.values():  # several of the cluster's may lead to one
        found.ports.add().CopyFrom(published)
        found.ports[-1].published_port, found.ports[-1].publish_mode = port, _HOST
    return found


def log_driver(task: api.Task) -> api.Driver:
    return task.spec.log_driver if task.spec.HasField("log_driver") else task.log_driver


def settings(
    task: api.Task,
    container: api.ContainerSpec,
    context: TaskContext,
    *,
    file: str = "",
    directory: Path,
    credentials: str,
    unavailable: Mapping[str, str],
    port: int = 0,
) -> ProgramSettings:
    """All of it; `file` is what was found for argv[0], `directory` the task's own.

    `credentials` is where its secrets and configs are, or nothing where it has none; so is `port`,
    which its node chose for it.
    """
    group, name = names(task)
    account, service = context.account, options.of_task(task)
    kept = log_driver(task).name != "none"
    log_bytes, log_backups = rotation(log_driver(task))
    return ProgramSettings(
        id=task.id,
        group=group,
        name=name,
        file=file,
        argv=argv(container),
        environment=environment(task, container, context, credentials, port),
        directory=container.dir or "/",
        uid=account.uid,
        gid=account.gid,
        groups=list(account.groups),
        stdout=str(directory / "stdout.log") if kept else "",
        stderr=str(directory / "stderr.log") if kept else "",
        started_mark=str(directory / STARTED_MARKER),
        log_bytes=log_bytes,
        log_backups=log_backups,
        stop_signal=stop_signal(container.stop_signal),
        grace_seconds=min(max(0.0, defaults.stop_grace(task.spec)), _LONGEST_GRACE),
        stop_as_group=service.stop_as_group,
        credentials=credentials,
        stdin_open=container.open_stdin,
        no_new_privileges=container.privileges.no_new_privileges,
        oom_score_adj=container.oom_score_adj,
        rlimits=rlimits(container),
        limits=limits(task, container, unavailable),
        umask=service.umask,
        nice=service.nice,
        capability_add=context.capabilities.granted,
        capability_drop=context.capabilities.dropped,
        runtime_directories=context.runtime_directories,
        runtime_directory_mode=service.runtime_directory_mode,
        notify=service.notify,
        notify_timeout=service.notify_timeout if service.notify else 0.0,
        wait_for_children=service.wait_for_children,
    )
