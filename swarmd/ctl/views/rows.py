"""Convert objects to Docker-compatible fields for tables and --format templates."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import networks, services
from swarmd.api.enums import enum_name
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.output.render import color_state, format_age
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.scheduling import node_problems

Fields = dict[str, Any]

SERVICE_TITLES: Final = {
    "ID": "ID",
    "Name": "NAME",
    "Mode": "MODE",
    "Replicas": "REPLICAS",
    "Image": "IMAGE",
    "Ports": "PORTS",
    "NextRun": "NEXT RUN",  # shown only if a service has a schedule
}
USAGE_TITLES: Final = {"CPUPerc": "CPU %", "MemUsage": "MEM USAGE"}
"""Resource usage columns, named as in `docker stats`."""
NODE_TITLES: Final = {
    "ID": "ID",
    "Hostname": "HOSTNAME",
    "Status": "STATUS",
    "Availability": "AVAILABILITY",
    "ManagerStatus": "MANAGER STATUS",
    "EngineVersion": "ENGINE VERSION",
    "TLSStatus": "TLS STATUS",
    "Self": "SELF",
    "Problems": "PROBLEMS",  # a default column only if a node has one
    **USAGE_TITLES,  # fetched only if a template uses them
}
NODE_DEFAULT_COLUMNS: Final = (
    "ID",
    "Hostname",
    "Status",
    "Availability",
    "ManagerStatus",
    "EngineVersion",
)
NODE_OPTIONAL_COLUMNS: Final = ("EngineVersion",)  # hidden on narrow terminals


class _LabelTitle(str):
    """A callable title that heads the column `{{.Label "a"}}` with the label key."""

    __slots__ = ()

    def __call__(self, name: str) -> str:
        return name


SECRET_TITLES: Final = {
    "ID": "ID",
    "Name": "NAME",
    "CreatedAt": "CREATED",
    "UpdatedAt": "UPDATED",
    "Driver": "DRIVER",
    "Labels": "LABELS",
    "Label": _LabelTitle("LABEL"),
}
SECRET_DEFAULT_COLUMNS: Final = ("ID", "Name", "CreatedAt", "UpdatedAt")
NETWORK_TITLES: Final = {"ID": "NETWORK ID", "Name": "NAME", "Driver": "DRIVER", "Scope": "SCOPE"}


def service_fields(service: api.Service, status: Any | None) -> Fields:
    """Return a service's fields, with task counts from ListServiceStatuses if available."""
    return {
        "ID": service.id,
        "Name": service.spec.annotations.name,
        "Mode": services.mode(service).replace("_", " "),
        "Replicas": format_replicas(service, status),
        "Image": short_image(service.spec.task.container.image),
        "Ports": ", ".join(
            _format_port(port, service.spec.annotations)
            for port in sorted(_ingress_ports(service.endpoint.ports), key=_port_sort_key)
        ),
    }


def format_replicas(service: api.Service, status: Any | None) -> str:
    """Format the running and desired task counts, plus the completions of a job."""
    if status is None:
        return ""
    counts = f"{status.running_tasks}/{status.desired_tasks}"
    if stopping.is_stopped(service.spec):
        return f"{counts} (stopped)"
    if services.is_job(service):
        total = service.spec.replicated_job.total_completions
        if services.is_global_job(service):  # the desired count excludes completed tasks
            total = status.desired_tasks + status.completed_tasks
        return f"{counts} ({status.completed_tasks}/{total} completed)"
    limit = service.spec.task.placement.max_replicas
    return (
        f"{counts} (max {limit} per node)" if limit and services.is_replicated(service) else counts
    )


def node_fields(node: api.Node, self_id: str, root_ca: bytes) -> Fields:
    """Return a node's fields. `self_id` is the node that the client is connected to."""
    return {
        "ID": node.id,
        "Hostname": node.description.hostname,
        "Status": color_state(enum_name(api.NodeStatus.State, node.status.state).title()),
        "Availability": color_state(
            enum_name(api.NodeSpec.Availability, node.spec.availability).title()
        ),
        "ManagerStatus": manager_status(node),
        "EngineVersion": node.description.engine.engine_version,
        "TLSStatus": _tls_status(node.description.tls_info.trust_root, root_ca),
        "Self": node.id == self_id,
        "Problems": "; ".join(node_problems.summaries(node)),
    }


def manager_status(node: api.Node) -> str:
    if not node.HasField("manager_status"):
        return "Unknown" if node.spec.desired_role == api.NodeRole.MANAGER else ""
    if node.manager_status.leader:
        return "Leader"
    return enum_name(api.RaftMemberStatus.Reachability, node.manager_status.reachability).title()


def _tls_status(trust_root: bytes, root_ca: bytes) -> str:
    if not trust_root or not root_ca:
        return "Unknown"
    return "Ready" if trust_root.strip() == root_ca.strip() else "Needs Rotation"


def secret_fields(obj: Any) -> Fields:
    """Return the fields of a secret or config."""
    labels = dict(obj.spec.annotations.labels)
    return {
        "ID": obj.id,
        "Name": obj.spec.annotations.name,
        "CreatedAt": format_age(obj.meta.created_at),
        "UpdatedAt": format_age(obj.meta.updated_at),
        "Driver": obj.spec.driver.name if isinstance(obj, api.Secret) else "",
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(labels.items())),
        "Label": _LabelLookup(labels),
    }


class _LabelLookup:
    """The template function behind `{{.Label "a"}}`, which returns a label's value."""

    def __init__(self, labels: Mapping[str, str]) -> None:
        self._labels = labels

    def __call__(self, name: str) -> str:
        return self._labels.get(name, "")


def network_fields(network: api.Network) -> Fields:
    driver = networks.shown_driver(network)
    return {"ID": network.id, "Name": display_name(network), "Driver": driver, "Scope": "swarm"}


def short_image(image: str) -> str:
    """Remove the digest from an image reference that also has a tag."""
    return image.partition("@")[0] if ":" in image.partition("@")[0] else image


def _ingress_ports(ports: Iterable[api.PortConfig]) -> list[api.PortConfig]:
    return [port for port in ports if port.publish_mode == api.PortConfig.PublishMode.INGRESS]


def _port_sort_key(port: api.PortConfig) -> tuple[int, int]:
    return port.protocol, port.published_port


def _format_port(port: api.PortConfig, service: api.Annotations) -> str:
    address = ""
    if (text := service.labels.get(labels.LISTEN, "")) or port.name:
        from swarmd.rules.networking import listening  # noqa: PLC0415 - deferred for startup time

        address = listening.bind_address(text, port)
    return f"{address or '*'}:{port.published_port}->{port.target_port}/{protocol_name(port)}"


def protocol_name(port: api.PortConfig) -> str:
    """Return the protocol's lowercase name, or its number if this version does not know it."""
    return enum_name(api.PortConfig.Protocol, port.protocol).lower()


def format_task_ports(task: api.Task) -> str:
    """Format the ports that a task publishes on its node."""
    return ",".join(
        _format_port(port, task.service_annotations) for port in task.status.port_status.ports
    )


def natural_sort_key(text: str) -> list[tuple[int, int | str]]:
    """Return a key that compares digits numerically, so that web.2 sorts before web.10."""
    parts = re.split(r"(\d+)", text)
    return [(0, int(part)) if part.isdigit() else (1, part) for part in parts if part]


def name_sort_key(obj: Any) -> list[tuple[int, int | str]]:
    return natural_sort_key(display_name(obj))
