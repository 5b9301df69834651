"""What a host process can have: the part of a service's spec that any node would judge alike.

The image `host` always means our engine for host processes. So the control API can refuse what that
never runs before anything is made, and the engine asks the same for what is there already.

Each function raises InvalidArgumentError, naming the field and the reason.
"""

import re
import resource
import signal
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

from swarmd import api
from swarmd.api import capabilities, images, labels, options, sizes
from swarmd.errors import InvalidArgumentError

_HOST: Final = api.PortConfig.PublishMode.HOST
_LOG_BYTES: Final = 10 << 20
_LOG_FILES: Final = 4
_MOST_LOG_FILES: Final = 100
_OURS: Final = ("", "json-file", "local")  # log drivers that keep files on this host, as we do
_RESOURCES: Final = {
    name.removeprefix("RLIMIT_").lower(): getattr(resource, name)
    for name in dir(resource)
    if name.startswith("RLIMIT_")
}
_SIGNALS: Final = frozenset(signal.valid_signals())  # asked for once: it makes an enum of each
_OOM_SCORES: Final = range(-1000, 1001)


def _host_mounts(container: api.ContainerSpec) -> list[api.Mount]:
    return [mount for mount in container.mounts if mount.type != api.Mount.CLUSTER]


_OWN: Final = "a host process has the host's own"
_Refusal = tuple[str, Callable[[api.ContainerSpec], Any], str]
_REFUSED: Final[tuple[_Refusal, ...]] = (
    ("mounts", _host_mounts, "a host process sees the host's own files"),
    (
        "mounts",
        lambda c: any(mount.volume_options.subpath for mount in c.mounts),
        "a host process cannot mount a subpath of a volume",
    ),
    ("hostname", lambda c: c.hostname, _OWN),
    ("hosts", lambda c: c.hosts, _OWN),
    ("dns_config", lambda c: c.dns_config.ByteSize(), _OWN),  # Docker's clients send an empty one
    ("tty", lambda c: c.tty, "a host process gets no terminal"),
    ("read_only", lambda c: c.read_only, "a host process has the host's own root"),
    ("isolation", lambda c: c.isolation, "a host process is not isolated"),
    ("sysctls", lambda c: c.sysctls, _OWN),
)

_PRIVILEGES: Final = ("credential_spec", "selinux_context", "seccomp", "apparmor")
_NO_NETWORKS: Final = "no node carries networks for host processes: `swarmd status` says why"
_TEMPLATE: Final = "{{"


def check_spec(
    spec: api.TaskSpec,
    ports: Sequence[api.PortConfig],
    of_service: Mapping[str, str] = MappingProxyType({}),
    *,
    networked: bool = True,
) -> None:
    """Check all that can be checked of host processes before they reach a node; containers pass.

    What a template will give is not judged. `of_service` are the labels of the service; `networked`
    says whether any node carries networks.
    """
    if spec.WhichOneof("runtime") != "container" or not images.is_host(spec.container.image):
        return
    container = api.ContainerSpec()
    container.CopyFrom(spec.container)
    if _TEMPLATE in container.dir:
        container.ClearField("dir")
    check(spec, container, spec.log_driver)
    if not networked:
        _check_needs_no_network(spec, ports)
    if options.from_labels(of_service, container.labels).auto_port:
        _check_auto_port(ports)
    if not (container.command or container.args):
        raise InvalidArgumentError("command: a host process needs a command or args")
    stop_signal(container.stop_signal)
    rlimits(container)
    rotation(spec.log_driver)
    health_command(container.healthcheck)


def check(
    spec: api.TaskSpec,
    container: api.ContainerSpec,
    log_driver: api.Driver,
) -> None:
    """What no host process can have; `container` is the spec's, its templates filled in."""
    for field, is_asked, reason in _REFUSED:
        if is_asked(container):
            raise InvalidArgumentError(f"{field}: {reason}")
    for field in _PRIVILEGES:
        if container.privileges.HasField(field):  # type: ignore[arg-type]
            raise InvalidArgumentError(f"privileges.{field}: a host process has its user's own")
    if container.oom_score_adj not in _OOM_SCORES:
        raise InvalidArgumentError("oom_score_adj: must be between -1000 and 1000")
    _check_texts(container)
    capabilities.resolve(container.capability_add, container.capability_drop)
    for field in ("swap_bytes", "memory_swappiness"):
        if spec.resources.HasField(field):  # type: ignore[arg-type]
            raise InvalidArgumentError(f"resources.{field}: not supported for host processes")
    if log_driver.name not in (*_OURS, "none"):
        raise InvalidArgumentError(f"log_driver: {log_driver.name} is not for host processes")


def _check_texts(container: api.ContainerSpec) -> None:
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


def _check_auto_port(ports: Sequence[api.PortConfig]) -> None:
    if len({port.target_port for port in ports}) > 1:
        raise InvalidArgumentError(f"ports: {labels.PORT} gives a process one port, not several")
    fixed = [port for port in ports if port.publish_mode == _HOST and port.published_port]
    if fixed:
        raise InvalidArgumentError(
            f"ports: {fixed[0].published_port} is to be the process's own, and {labels.PORT} gives"
            " it another: publish it on every node (mode ingress), or name no published port"
        )


def has_chosen_port(task: api.Task) -> bool:
    """Its node gives it a port, and may run several of its service."""
    return options.of_task(task).auto_port


def taken_ports(task: api.Task) -> Iterator[tuple[int, int]]:
    """The ports of its node that it takes, by protocol and number; of containers too.

    What a host process listens on is its node's, also where others come by a port of every node.
    """
    ports = task.endpoint.ports
    if not ports:
        return
    is_process = images.is_host(task.spec.container.image)
    if is_process and has_chosen_port(task):
        return
    for port in ports:
        number = port.published_port if port.publish_mode == _HOST else 0
        if is_process and port.publish_mode != _HOST:
            number = port.target_port
        if number:
            yield port.protocol, number


def stop_signal(name: str) -> int:
    """A signal by its name, with or without SIG, or by its number; SIGTERM by default."""
    wanted = name.upper().removeprefix("SIG") or "TERM"
    number = int(wanted) if re.fullmatch("[0-9]{1,3}", wanted) else 0
    if real_time := re.fullmatch(r"RT(MIN|MAX)([+-][0-9]{1,2})?", wanted):
        edge = signal.SIGRTMIN if real_time[1] == "MIN" else signal.SIGRTMAX
        number = edge + int(real_time[2] or 0)
    elif not number:
        number = getattr(signal, f"SIG{wanted}", 0)
    if number not in _SIGNALS:
        raise InvalidArgumentError(f"stop_signal: there is no signal {name}")
    return int(number)


def rlimits(container: api.ContainerSpec) -> list[tuple[int, int, int]]:
    """Each ulimit as resource, soft and hard; -1 is unlimited, and no hard one is the soft one."""
    found = []
    for ulimit in container.ulimits:
        number = _RESOURCES.get(ulimit.name.lower().removeprefix("rlimit_"))
        if number is None:
            raise InvalidArgumentError(f"ulimits: there is no ulimit {ulimit.name}")
        hard = ulimit.hard or ulimit.soft
        if hard != -1 and (ulimit.soft == -1 or ulimit.soft > hard):
            raise InvalidArgumentError(
                f"ulimits: {ulimit.name}: the soft limit is above the hard one"
            )
        found.append((number, ulimit.soft, hard))
    return found


def rotation(driver: api.Driver) -> tuple[int, int]:
    """Bytes a file, and how many old ones to keep, by Docker's max-size and max-file.

    Each old file is renamed at each rotation. So a hundred hold what more of them would have held.
    """
    size, files = driver.options.get("max-size", ""), driver.options.get("max-file", "")
    try:
        most_bytes = sizes.read_size(size) if size else _LOG_BYTES
    except ValueError as error:
        raise InvalidArgumentError(f"log_driver: max-size {size} is {error}") from error
    if not most_bytes:
        raise InvalidArgumentError("log_driver: max-size has to be more than nothing")
    if files and not (re.fullmatch(r"[0-9]{1,18}", files) and int(files)):
        raise InvalidArgumentError(f"log_driver: max-file {files} is not a number of files")
    count = int(files) if files else _LOG_FILES
    if count > _MOST_LOG_FILES:
        return most_bytes * count // _MOST_LOG_FILES, _MOST_LOG_FILES - 1
    return most_bytes, count - 1


def health_command(config: api.HealthConfig) -> tuple[str, ...]:
    """The command that checks it; none where it has no check."""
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
