"""Convert a task to a Docker container configuration.

Names and labels match Docker Swarm's, so `docker ps` on a node shows familiar output.
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from docker.utils import parse_repository_tag

from swarmd import api
from swarmd.api import networks, tasks, times
from swarmd.api.enums import enum_name
from swarmd.rules import defaults
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.scheduling import resources
from swarmd.state import engine_bridges
from swarmd.state.engine_bridges import container_mac
from workers.agent.executors import AttachedNetwork, MountedVolume
from workers.agent.executors.docker import mounts, ports
from workers.agent.executors.errors import RejectedError

OWNER_LABEL: Final = engine_bridges.OWNER_LABEL
TASK_LABEL: Final = "com.docker.swarm.task"
TASK_ID_LABEL: Final = "com.docker.swarm.task.id"
SERVICE_NAME_LABEL: Final = "com.docker.swarm.service.name"
BUILD_LABEL: Final = "swarmd.build"
"""Marks a container whose task has recorded a local build."""
_IMAGE_ID: Final = re.compile(r"(sha256:)?[0-9a-f]{64}")
_DRIVERS: Final = {"host": "host", "null": "none", "bridge": "bridge"}
_DEFAULT_INTERVAL_SECONDS: Final = 30
_NANO: Final = 1_000_000_000
_MIN_RESERVATION_BYTES: Final = 6 << 20  # Docker Engine rejects smaller values.


def name(task: api.Task) -> str:
    """Return the container name: service.slot.task, or service.node.task if global."""
    return tasks.name(task)


def is_image_id(image: str) -> bool:
    """Return whether the reference is a local image ID, which cannot be pulled."""
    return _IMAGE_ID.fullmatch(image) is not None


def full_name(image: str) -> str:
    """Return the image reference, adding `:latest` if it has no tag or digest."""
    if is_image_id(image) or parse_repository_tag(image)[1]:
        return image
    return f"{image}:latest"


def config(
    task: api.Task,
    spec: api.ContainerSpec,
    owner: str,
    volumes: Sequence[MountedVolume] = (),
    files: Sequence[Mapping[str, Any]] = (),
    *,
    overlays: Sequence[AttachedNetwork] = (),
    sockets: Sequence[Mapping[str, Any]] = (),
    secret_variables: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Build the body of a container create request.

    `files` are additional mounts, and `sockets` replace the spec's mounts with the same targets.
    Only the first overlay network is included, because older engines accept only one.
    """
    host = _host_config(task, spec, volumes, overlays)
    replaced = {mount["Target"] for mount in sockets}
    kept = [mount for mount in host["Mounts"] if mount["Target"] not in replaced]
    host["Mounts"] = [*kept, *sockets, *files]
    body: dict[str, Any] = {
        "Image": full_name(spec.image),
        "Labels": labels(task, spec, owner),
        "Hostname": spec.hostname,
        "Env": environment(task, spec, secret_variables or {}),
        "WorkingDir": spec.dir,
        "User": spec.user,
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StopTimeout": math.ceil(defaults.stop_grace(task.spec)),
        "ExposedPorts": {port: {} for port in host["PortBindings"]},
        "HostConfig": host,
    }
    for overlay in overlays[:1]:
        endpoint = {
            "IPAMConfig": {"IPv4Address": overlay.address},
            "MacAddress": container_mac(overlay.address),
        }
        body["NetworkingConfig"] = {"EndpointsConfig": {network_name(overlay): endpoint}}
    if spec.command:
        body["Entrypoint"] = list(spec.command)
    if spec.args:
        body["Cmd"] = list(spec.args)
    if spec.stop_signal:
        body["StopSignal"] = spec.stop_signal
    if health_checks.request_of(task):  # The agent's check replaces that of the image.
        body["Healthcheck"] = {"Test": ["NONE"]}
    elif spec.HasField("healthcheck"):
        body["Healthcheck"] = _health_check(spec.healthcheck)
    return body


def labels(task: api.Task, spec: api.ContainerSpec, owner: str) -> dict[str, str]:
    """Merge the spec's and task's labels with the Swarm labels and the ownership label."""
    system_labels = {
        TASK_LABEL: "",
        TASK_ID_LABEL: task.id,
        "com.docker.swarm.task.name": name(task),
        "com.docker.swarm.node.id": task.node_id,
        "com.docker.swarm.service.id": task.service_id,
        SERVICE_NAME_LABEL: task.service_annotations.name,
        OWNER_LABEL: owner,
    }
    return {**spec.labels, **task.annotations.labels, **system_labels}


def environment(task: api.Task, spec: api.ContainerSpec, secrets: Mapping[str, str]) -> list[str]:
    """Return the spec's environment, then the variables of secrets and of generic resources."""
    assigned = resources.environment(task.assigned_generic_resources, "DOCKER_RESOURCE")
    variables = {**secrets, **assigned}
    kept = [entry for entry in spec.env if entry.partition("=")[0] not in secrets]
    return [*kept, *(f"{name}={value}" for name, value in variables.items())]


def network_name(network: AttachedNetwork) -> str:
    """Return the unique name of an overlay network in the engine. The Engine API hides it."""
    return engine_bridges.format_name(network.name, network.id)


def network(task: api.Task, overlays: Sequence[AttachedNetwork] = ()) -> str:
    """Return the network mode: host, bridge, none, default or the first overlay network.

    Raise RejectedError if the task requires any other network.
    """
    overlay_ids = {overlay.id for overlay in overlays}
    modes = [
        _network_mode(attachment.network)
        for attachment in task.networks
        if attachment.network.id not in overlay_ids
    ]
    if overlays:
        modes.append(network_name(overlays[0]))
    if len(modes) > 1:
        raise RejectedError(f"networks: {' and '.join(modes)} cannot be combined")
    if not modes and task.spec.networks:
        targets = ", ".join(attachment.target for attachment in task.spec.networks)
        raise RejectedError(f"networks: {targets}: not attached to this node")
    return modes[0] if modes else "default"


def _network_mode(network: api.Network) -> str:
    name = network.spec.annotations.name
    driver = network.driver_state.name or network.spec.driver_config.name
    if (networks.is_predefined(network) or name == driver) and name in _DRIVERS.values():
        return name
    if driver in ("host", "null"):
        return _DRIVERS[driver]
    kind = f" ({driver})" if driver else ""
    raise RejectedError(
        f"networks: {name}{kind}: containers on this node support only host, bridge, none"
        " and swarmd overlay networks"
    )


def _host_config(
    task: api.Task,
    spec: api.ContainerSpec,
    volumes: Sequence[MountedVolume],
    overlays: Sequence[AttachedNetwork],
) -> dict[str, Any]:
    mode = network(task, overlays)
    binds, devices = mounts.mounts(spec, volumes)
    options: dict[str, Any] = {
        "NetworkMode": mode,
        "PortBindings": ports.bindings(task, mode),
        "Mounts": binds,
        "Devices": devices,
        "GroupAdd": list(spec.groups),
        "ReadonlyRootfs": spec.read_only,
        "Sysctls": dict(spec.sysctls),
        "CapAdd": list(spec.capability_add),
        "CapDrop": list(spec.capability_drop),
        "OomScoreAdj": spec.oom_score_adj,
        "ExtraHosts": list(_extra_hosts(spec)),
        "SecurityOpt": list(_security_options(spec.privileges)),
        "Ulimits": [
            {"Name": limit.name, "Soft": limit.soft, "Hard": limit.hard} for limit in spec.ulimits
        ],
    }
    if spec.HasField("init"):
        options["Init"] = spec.init.value
    if spec.isolation:
        isolation = enum_name(api.ContainerSpec.Isolation, spec.isolation)
        options["Isolation"] = isolation.removeprefix("ISOLATION_").lower()
    return {**options, **_dns(spec, overlays), **_log_config(task), **_limits(task, spec)}


def _dns(spec: api.ContainerSpec, overlays: Sequence[AttachedNetwork]) -> dict[str, list[str]]:
    """Return the DNS settings. On an overlay network, this node forwards to the listed servers."""
    dns = spec.dns_config
    return {
        "Dns": [overlay.gateway for overlay in overlays[:1]] or list(dns.nameservers),
        "DnsSearch": list(dns.search),
        "DnsOptions": list(dns.options),
    }


def _extra_hosts(spec: api.ContainerSpec) -> Iterator[str]:
    """Convert entries in /etc/hosts format to `hostname:address`."""
    for entry in spec.hosts:
        address, *names = entry.split() or [""]
        if not names:
            raise RejectedError(f"hosts: {entry!r} must be an IP address followed by hostnames")
        for hostname in names:
            yield f"{hostname}:{address}"


def _log_config(task: api.Task) -> dict[str, Any]:
    driver = task.spec.log_driver if task.spec.HasField("log_driver") else task.log_driver
    if not driver.name and not driver.options:
        return {}
    return {"LogConfig": {"Type": driver.name, "Config": dict(driver.options)}}


def _limits(task: api.Task, spec: api.ContainerSpec) -> dict[str, Any]:
    requested = task.spec.resources
    options: dict[str, Any] = {}
    if spec.pidsLimit > 0:
        options["PidsLimit"] = spec.pidsLimit
    if requested.limits.nano_cpus > 0:
        options["NanoCpus"] = requested.limits.nano_cpus
    if requested.limits.memory_bytes > 0:
        options["Memory"] = requested.limits.memory_bytes
    if requested.HasField("swap_bytes"):
        options["MemorySwap"] = _memory_and_swap(requested)
    if requested.HasField("memory_swappiness"):
        options["MemorySwappiness"] = requested.memory_swappiness.value
    reserved = requested.reservations.memory_bytes
    if reserved >= _MIN_RESERVATION_BYTES and reserved <= options.get("Memory", math.inf):
        options["MemoryReservation"] = reserved
    return options


def _memory_and_swap(requested: api.ResourceRequirements) -> int:
    """Return the MemorySwap value: memory plus swap, or -1 for unlimited."""
    if requested.limits.memory_bytes <= 0:
        raise RejectedError("resources.swap_bytes: requires a memory limit")
    if requested.swap_bytes.value < -1:
        raise RejectedError("resources.swap_bytes: must be -1 (unlimited), 0 or more")
    if requested.swap_bytes.value == -1:
        return -1
    return requested.limits.memory_bytes + requested.swap_bytes.value


def _health_check(check: api.HealthConfig) -> dict[str, Any]:
    options: dict[str, Any] = {
        "Test": list(check.test),
        "Retries": check.retries,
        "Interval": _nanoseconds(times.seconds(check.interval)),
        "Timeout": _nanoseconds(times.seconds(check.timeout)),
        "StartPeriod": _nanoseconds(times.seconds(check.start_period)),
    }
    if check.start_interval.ByteSize():
        options["StartInterval"] = _nanoseconds(times.seconds(check.start_interval))
    return options


def check_early(body: dict[str, Any], image: Mapping[str, Any]) -> None:
    """Check a starting container every second, because it gets no traffic until a check passes.

    Without a start period, the engine waits a whole interval before the first check.
    """
    own = {key: value for key, value in body.get("Healthcheck", {}).items() if value}
    check = ((image.get("Config") or {}).get("Healthcheck") or {}) | own
    if check.get("Test", ["NONE"]) != ["NONE"] and not check.get("StartPeriod"):
        period = check.get("Interval") or _DEFAULT_INTERVAL_SECONDS * _NANO
        interval = check.get("StartInterval") or _NANO
        body["Healthcheck"] = own | {"StartPeriod": period, "StartInterval": interval}


def _nanoseconds(seconds: float) -> int:
    return round(seconds * _NANO)


def _security_options(privileges: api.Privileges) -> Iterator[str]:
    context = privileges.selinux_context
    if context.disable:
        yield "label=disable"
    for part in ("user", "role", "level", "type"):
        if value := getattr(context, part):
            yield f"label={part}:{value}"
    yield from _seccomp(privileges.seccomp)
    if privileges.apparmor.mode == api.Privileges.AppArmorOpts.DISABLED:
        yield "apparmor=unconfined"
    if privileges.no_new_privileges:
        yield "no-new-privileges=true"
    yield from _credentials(privileges.credential_spec)


def _seccomp(seccomp: api.Privileges.SeccompOpts) -> Iterator[str]:
    if seccomp.mode == api.Privileges.SeccompOpts.UNCONFINED:
        yield "seccomp=unconfined"
    elif seccomp.mode == api.Privileges.SeccompOpts.CUSTOM:
        yield f"seccomp={seccomp.profile.decode()}"


def _credentials(credentials: api.Privileges.CredentialSpec) -> Iterator[str]:
    if credentials.config:
        raise RejectedError("privileges.credential_spec: cannot be read from a config here")
    if credentials.file:
        yield f"credentialspec=file://{credentials.file}"
    if credentials.registry:
        yield f"credentialspec=registry://{credentials.registry}"
