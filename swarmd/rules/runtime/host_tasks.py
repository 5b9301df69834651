"""Validate and interpret the specs of host processes, independently of any node.

The image `host` always selects the host process executor. The control API uses these checks to
reject a spec that could never run, and the executor repeats them for tasks that already exist.
Invalid input raises InvalidArgumentError with the field and the reason.
"""

import re
import resource
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

from swarmd import api
from swarmd.api import images
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels, sizes
from swarmd.rules.networking.private_networks import shares_host_network
from swarmd.rules.releases.artifact_sources import is_inner_directory
from swarmd.rules.runtime import capabilities, confinement, host_mounts, log_drivers, signals
from swarmd.rules.settings import options

DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_HOST: Final = api.PortConfig.PublishMode.HOST
_LOG_BYTES: Final = 10 << 20
_LOG_FILES: Final = 4
_MAX_LOG_FILES: Final = 100
_RESOURCES: Final = {
    name.removeprefix("RLIMIT_").lower(): getattr(resource, name)
    for name in dir(resource)
    if name.startswith("RLIMIT_")
}
_OOM_SCORES: Final = range(-1000, 1001)
_HOST_SETTING: Final = "a host process uses the host's setting"
_Rule = tuple[str, Callable[[api.ContainerSpec], Any], str]
_UNSUPPORTED: Final[tuple[_Rule, ...]] = (
    ("hostname", lambda c: c.hostname, _HOST_SETTING),
    ("hosts", lambda c: c.hosts, _HOST_SETTING),
    (
        "dns_config",
        lambda c: c.dns_config.ByteSize(),
        _HOST_SETTING,
    ),  # Docker's clients send an empty one
    ("tty", lambda c: c.tty, "a host process has no terminal"),
    ("sysctls", lambda c: c.sysctls, _HOST_SETTING),
)

_PRIVILEGES: Final = ("credential_spec", "selinux_context", "seccomp", "apparmor")
_NO_NETWORKS: Final = "no node supports overlay networks for host processes (see `swarmd status`)"
_TEMPLATE: Final = "{{"


def check_spec(
    spec: api.TaskSpec,
    ports: Sequence[api.PortConfig],
    of_service: Mapping[str, str] = MappingProxyType({}),
    *,
    networked: bool = True,
) -> None:
    """Validate the spec of a host process. Container specs are not checked.

    Template results cannot be validated yet. `of_service` contains the service's labels, and
    `networked` indicates whether any node supports overlay networks.
    """
    if spec.WhichOneof("runtime") != "container" or not images.is_host(spec.container.image):
        return
    container = api.ContainerSpec()
    container.CopyFrom(spec.container)
    values = options.from_labels(of_service, container.labels)
    is_in_artifact = values.artifact is not None and is_inner_directory(container.dir)
    if is_in_artifact and ".." in container.dir.split("/"):
        raise InvalidArgumentError(
            f"dir: {container.dir} is outside the artifact; use an absolute path"
        )
    if is_in_artifact or _TEMPLATE in container.dir:
        container.ClearField("dir")
    check(spec, container, spec.log_driver, values)
    if not networked:
        _check_needs_no_network(spec, ports)
    if values.private_network:
        _check_private_network(ports, networked=networked)
    if values.auto_port:
        _check_auto_port(ports, networked=networked, is_private=values.private_network)
    if not (container.command or container.args):
        raise InvalidArgumentError("command: a host process needs a command or args")
    stop_signal(container.stop_signal)
    rlimits(container)
    file_rotation(spec.log_driver)
    log_drivers.check_options(spec.log_driver, of_service)
    health_command(container.healthcheck)


def check(
    spec: api.TaskSpec,
    container: api.ContainerSpec,
    log_driver: api.Driver,
    values: options.ServiceOptions,
) -> None:
    """Reject unsupported settings. `container` is the container spec with templates expanded."""
    for field, is_set, reason in _UNSUPPORTED:
        if is_set(container):
            raise InvalidArgumentError(f"{field}: {reason}")
    if container.isolation and not confinement.is_marked(container, values):
        raise InvalidArgumentError("isolation: use --sandbox to isolate a host process")
    for mount in container.mounts:
        host_mounts.check(mount)
    for field in _PRIVILEGES:
        if container.privileges.HasField(field):  # type: ignore[arg-type]
            raise InvalidArgumentError(f"privileges.{field}: not supported for host processes")
    if container.oom_score_adj not in _OOM_SCORES:
        raise InvalidArgumentError("oom_score_adj: must be between -1000 and 1000")
    _check_strings(container)
    capabilities.resolve(container.capability_add, container.capability_drop)
    for field in ("swap_bytes", "memory_swappiness"):
        if spec.resources.HasField(field):  # type: ignore[arg-type]
            raise InvalidArgumentError(f"resources.{field}: not supported for host processes")
    log_drivers.check_name(log_driver)


def _check_strings(container: api.ContainerSpec) -> None:
    for field, texts in (
        ("command", container.command),
        ("args", container.args),
        ("env", container.env),
    ):
        if any("\0" in text for text in texts):
            raise InvalidArgumentError(f"{field}: a zero byte cannot be passed to a process")
    if container.dir and not container.dir.startswith("/"):
        raise InvalidArgumentError(f"dir: {container.dir} is not an absolute path")


def _check_needs_no_network(spec: api.TaskSpec, ports: Iterable[api.PortConfig]) -> None:
    if spec.networks:
        raise InvalidArgumentError(f"networks: {_NO_NETWORKS}")
    for port in ports:
        if port.publish_mode != _HOST:
            raise InvalidArgumentError(
                f"ports: {port.target_port} is published on every node, but {_NO_NETWORKS}; use"
                " mode host"
            )


def _check_private_network(ports: Sequence[api.PortConfig], *, networked: bool) -> None:
    if not networked:
        raise InvalidArgumentError(f"private-network: {_NO_NETWORKS}")
    for port in ports:
        if port.publish_mode == _HOST and not port.published_port:
            raise InvalidArgumentError(
                f"ports: host-mode port {port.target_port} of a private network needs a published"
                " port: add one, or use mode ingress"
            )


def _check_auto_port(ports: Sequence[api.PortConfig], *, networked: bool, is_private: bool) -> None:
    if len({port.target_port for port in ports}) > 1:
        raise InvalidArgumentError(f"ports: {labels.PORT} gives a process one port, not several")
    fixed = [port for port in ports if port.publish_mode == _HOST and port.published_port]
    if fixed and not is_private:
        fix = (
            "use mode ingress, or omit the published port"
            if networked
            else "without a routing mesh, omit either --auto-port or the published port"
        )
        raise InvalidArgumentError(
            f"ports: host-mode port {fixed[0].published_port} conflicts with {labels.PORT}, which"
            f" assigns a dynamic port: {fix}"
        )


def has_chosen_port(task: api.Task) -> bool:
    """Return whether the node assigns the task a dynamic port, so that replicas can share it.

    In a private network, the target port is always free.
    """
    values = options.of_task(task)
    return values.auto_port and not (values.private_network and task.endpoint.ports)


def taken_ports(task: api.Task) -> Iterator[tuple[int, int]]:
    """Yield the protocol and number of each node port that a process or container occupies.

    On the host's network, a process occupies its target port even if it uses the routing mesh.
    """
    ports = task.endpoint.ports
    if not ports:
        return
    is_process = shares_host_network(task)
    if is_process and has_chosen_port(task):
        return
    for port in ports:
        number = port.published_port if port.publish_mode == _HOST else 0
        if is_process and port.publish_mode != _HOST:
            number = port.target_port
        if number:
            yield port.protocol, number


def stop_signal(name: str) -> int:
    """Parse a signal number or name, with or without the SIG prefix. The default is SIGTERM."""
    try:
        return signals.parse(name if name.upper().removeprefix("SIG") else "TERM")
    except ValueError as error:
        raise InvalidArgumentError(f"stop_signal: there is no signal {name}") from error


def rlimits(container: api.ContainerSpec) -> list[tuple[int, int, int]]:
    """Return (resource, soft, hard) for each ulimit.

    -1 means unlimited. The hard limit defaults to the soft limit.
    """
    limits = []
    for ulimit in container.ulimits:
        number = _RESOURCES.get(ulimit.name.lower().removeprefix("rlimit_"))
        if number is None:
            raise InvalidArgumentError(f"ulimits: there is no ulimit {ulimit.name}")
        hard = ulimit.hard or ulimit.soft
        if hard != -1 and (ulimit.soft == -1 or ulimit.soft > hard):
            raise InvalidArgumentError(
                f"ulimits: {ulimit.name}: the soft limit is above the hard one"
            )
        limits.append((number, ulimit.soft, hard))
    return limits


def rotation(driver: api.Driver) -> tuple[int, int]:
    """Return the file size and number of backups of the logs that `service logs` reads."""
    return file_rotation(api.Driver() if driver.name == log_drivers.FILE else driver)


def file_rotation(driver: api.Driver) -> tuple[int, int]:
    """Return the log file size and number of backups for Docker's max-size and max-file options.

    Each rotation renames every backup, so the number of files is capped. Above the cap, the files
    are enlarged to keep the same total size.
    """
    size, files = driver.options.get("max-size", ""), driver.options.get("max-file", "")
    if driver.name == log_drivers.FILE and size == log_drivers.NO_ROTATION:
        return 0, 0
    try:
        max_bytes = sizes.read_size(size) if size else _LOG_BYTES
    except ValueError as error:
        raise InvalidArgumentError(f"log_driver: max-size {size} is {error}") from error
    if not max_bytes:
        raise InvalidArgumentError("log_driver: max-size must be greater than 0")
    if files and not (re.fullmatch(r"[0-9]{1,18}", files) and int(files)):
        raise InvalidArgumentError(f"log_driver: max-file {files} is not a number of files")
    count = int(files) if files else _LOG_FILES
    if count > _MAX_LOG_FILES:
        return max_bytes * count // _MAX_LOG_FILES, _MAX_LOG_FILES - 1
    return max_bytes, count - 1


def health_command(config: api.HealthConfig) -> tuple[str, ...]:
    """Return the health check command, or an empty tuple if there is no check."""
    match list(config.test):
        case [] | ["NONE"]:
            return ()
        case ["CMD", *argv] if argv:
            return tuple(argv)
        case ["CMD-SHELL", text]:
            return ("/bin/sh", "-c", text)
        case _:
            raise InvalidArgumentError(
                "healthcheck: test must be CMD with a command, CMD-SHELL or NONE"
            )
