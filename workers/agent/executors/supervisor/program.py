"""Convert a task's spec to program settings. Host information is passed in, so there is no I/O."""

import errno
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

from swarmd import api
from swarmd.api import networks
from swarmd.errors import InvalidArgumentError
from swarmd.rules import defaults
from swarmd.rules.runtime import host_tasks
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.rules.scheduling import resources
from swarmd.rules.scheduling.engines import EngineKind, engine_of
from swarmd.rules.settings import options
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor import directories, sandbox
from workers.agent.executors.supervisor.lookup import TaskContext
from workers.agent.executors.supervisor.messages import Limits, ProgramSettings

CREDENTIALS: Final = "CREDENTIALS_DIRECTORY"  # The same variable as in systemd.
STARTED_MARKER: Final = "started"
_HOST: Final = api.PortConfig.PublishMode.HOST
_HOST_NETWORK: Final = "host"
_NANO: Final = 1_000_000_000
_MAX_GRACE_SECONDS: Final = 1e8  # About three years. Larger values overflow timers.
_T = TypeVar("_T")
_P = ParamSpec("_P")


def _reject_invalid(function: Callable[_P, _T]) -> Callable[_P, _T]:
    """Wrap a validator so that it raises RejectedError.

    The control API runs the same validators, but older services may predate them.
    """

    def wrapper(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return function(*args, **kwargs)
        except InvalidArgumentError as error:
            raise RejectedError(str(error)) from error

    return wrapper


stop_signal = _reject_invalid(host_tasks.stop_signal)
rlimits = _reject_invalid(host_tasks.rlimits)
rotation = _reject_invalid(host_tasks.rotation)
health_command = _reject_invalid(host_tasks.health_command)


def accepts(task: api.Task) -> bool:
    """Return whether the task is a host process."""
    return engine_of(task) is EngineKind.SUPERVISOR


def check(task: api.Task, container: api.ContainerSpec) -> None:
    """Raise RejectedError if the spec uses a setting that host processes do not support."""
    for network in (attachment.network for attachment in task.networks):
        name = network.spec.annotations.name
        if network.driver_state.name != networks.NODES and name != _HOST_NETWORK:
            raise RejectedError(
                f"networks: {name}: a host process can use only the host network and swarmd"
                " overlay networks"
            )
    _reject_invalid(host_tasks.check)(task.spec, container, log_driver(task), options.of_task(task))
    _reject_invalid(options.check_task)(task)


def argv(container: api.ContainerSpec) -> list[str]:
    """Return the command followed by the args. Either may be empty."""
    return [*container.command, *container.args]


def names(task: api.Task) -> tuple[str, str]:
    """Return the program's group and name, which supervisorctl shows as `group:name`."""
    service = task.service_annotations.name or task.service_id or "tasks"
    return re.sub(r"[^\w.-]", "_", service), f"{task.slot or task.node_id or 0}.{task.id}"


def environment(
    task: api.Task,
    container: api.ContainerSpec,
    context: TaskContext,
    credentials: str = "",
    port: int = 0,
) -> dict[str, str]:
    """Return the environment: defaults, generic resources, the spec's env, secrets, env files."""
    account, service = context.account, options.of_task(task)
    variables = {
        "PATH": DEFAULT_PATH,
        "HOME": sandbox.HOME if service.sandbox else account.home,
        "USER": account.name,
        "LOGNAME": account.name,
    }
    if account.uid == 0:
        # Otherwise, `su` moves its command to a login session, outside the task's cgroup.
        variables["XDG_SESSION_CLASS"] = "none"
    loaded = {**context.secret_variables, **context.file_variables}
    own_names = {entry.partition("=")[0] for entry in container.env}.union(loaded)
    if own_names.isdisjoint(("LANG", "LC_ALL")):
        variables |= context.locale
    if credentials:
        variables[CREDENTIALS] = credentials
    if context.runtime_directories:
        variables["RUNTIME_DIRECTORY"] = ":".join(context.runtime_directories)
    variables |= directories.variables(service)
    variables |= resources.environment(task.assigned_generic_resources, "DOCKER_RESOURCE")
    for entry in container.env:
        name, equals, value = entry.partition("=")
        if equals and name:
            variables[name] = value
        else:
            variables.pop(name, None)  # As in Docker, a name without a value unsets the variable.
    variables |= loaded
    if port:  # Overrides the spec's PORT, which would allow only one task per node.
        variables["PORT"] = str(port)
    return variables


def limits(task: api.Task, container: api.ContainerSpec, unavailable: Mapping[str, str]) -> Limits:
    """Return the cgroup limits. Raise RejectedError if this host cannot enforce them."""
    requested = task.spec.resources.limits
    result = Limits(
        cpus=max(0, requested.nano_cpus) / _NANO,
        memory_bytes=max(0, requested.memory_bytes),
        pids=max(0, container.pidsLimit),
    )
    for controller in result.controllers():
        if controller in unavailable:
            reason = unavailable[controller]
            if os.strerror(errno.EACCES) in reason:
                reason = f"requires swarmd to run as root ({reason})"
            if controller == "memory":
                reason += "; --restart-memory works without a cgroup"
            raise RejectedError(f"{controller} limit: {reason}")
    return result


def has_volumes(container: api.ContainerSpec) -> bool:
    return any(mount.type == api.Mount.CLUSTER for mount in container.mounts)


def mounts(
    container: api.ContainerSpec, volumes: Sequence[MountedVolume], uid: int
) -> list[tuple[str, str, bool]]:
    """Return (source, target, read-only) for each cluster volume.

    `uid` is the user of the supervisord that performs the mounts.
    """
    cluster_mounts = [mount for mount in container.mounts if mount.type == api.Mount.CLUSTER]
    if len(cluster_mounts) != len(volumes):
        target = cluster_mounts[-1].target
        raise RejectedError(f"mounts: {target}: no volume is assigned to this mount")
    for mount in cluster_mounts:
        if not mount.target.startswith("/") or not mount.target.strip("/"):
            raise RejectedError(f"mounts: {mount.target}: the target is not an absolute path")
        if uid:
            raise RejectedError(
                f"mounts: {mount.target}: mounting a volume requires root, but swarmd's"
                f" supervisord runs as user {uid}"
            )
    pairs = zip(cluster_mounts, volumes, strict=True)
    return [(volume.path, mount.target, mount.readonly) for mount, volume in pairs]


def port_status(task: api.Task, port: int) -> api.PortStatus | None:
    """Return the port status for a task with an allocated port, or None if it has none."""
    if not port:
        return None
    status = api.PortStatus()
    by_target = {(config.target_port, config.protocol): config for config in task.endpoint.ports}
    for published in by_target.values():  # Several published ports may share a target.
        status.ports.add().CopyFrom(published)
        status.ports[-1].published_port, status.ports[-1].publish_mode = port, _HOST
    return status


def log_driver(task: api.Task) -> api.Driver:
    return task.spec.log_driver if task.spec.HasField("log_driver") else task.log_driver


def settings(
    task: api.Task,
    container: api.ContainerSpec,
    context: TaskContext,
    *,
    file: str = "",
    directory: Path,
    started_mark: Path,
    credentials: str,
    unavailable: Mapping[str, str],
    port: int = 0,
) -> ProgramSettings:
    """Build the complete program settings.

    `file` is the resolved executable and `directory` is the task's log directory. `credentials`
    is the directory of its secrets and configs, and `port` is its allocated port, if any.
    """
    group, name = names(task)
    account, service = context.account, options.of_task(task)
    keeps_logs = log_driver(task).name != "none"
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
        stdout=str(directory / "stdout.log") if keeps_logs else "",
        stderr=str(directory / "stderr.log") if keeps_logs else "",
        started_mark=str(started_mark),
        log_bytes=log_bytes,
        log_backups=log_backups,
        stop_signal=stop_signal(container.stop_signal),
        grace_seconds=min(max(0.0, defaults.stop_grace(task.spec)), _MAX_GRACE_SECONDS),
        stop_as_group=service.stop_as_group,
        exit_codes=sorted(service.exit_codes),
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
        watchdog=service.watchdog or 0.0,
        notify_timeout=service.notify_timeout if service.notify else 0.0,
        wait_for_children=service.wait_for_children,
    )
