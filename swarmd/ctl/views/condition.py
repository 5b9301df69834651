"""Cluster status that the leader tracks outside the store.

This includes node resource usage, manager replication lag and the time of the last backup.
"""

from collections.abc import Iterable
from typing import Any

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.condition_pb2 import GetConditionRequest, GetConditionResponse, NodeCondition
from swarmd.ctl.client.connection import Control
from swarmd.ctl.output.render import format_age, format_size
from swarmd.ctl.views.rows import USAGE_TITLES


async def get_condition(control: Control, node_ids: Iterable[str] = ()) -> GetConditionResponse:
    """Fetch the condition of the given nodes, or of all nodes by default."""
    request = GetConditionRequest(node_ids=node_ids)
    response: GetConditionResponse = await control.condition.GetCondition(request)
    return response


async def get_usage_fields(
    control: Control, output_format: str, nodes: Iterable[api.Node]
) -> dict[str, Any]:
    """Fetch the usage columns by node ID, if the output format refers to any of them."""
    if not any(name in output_format for name in USAGE_TITLES):
        return {}
    conditions = {
        condition.node_id: condition for condition in (await get_condition(control)).nodes
    }
    return {
        node.id: usage_fields(conditions.get(node.id, NodeCondition()), node.description.resources)
        for node in nodes
    }


def usage_fields(condition: NodeCondition, capacity: api.Resources) -> dict[str, str]:
    """Return a node's usage with the field names and formats of `docker stats`."""
    if not condition.HasField("use"):
        return dict.fromkeys(USAGE_TITLES, "")
    memory = f"{format_size(condition.use.memory_bytes)} / {format_size(capacity.memory_bytes)}"
    return {"CPUPerc": f"{condition.use.cpu_percent}%", "MemUsage": memory}


def usage_section(condition: NodeCondition) -> dict[str, str] | None:
    """Return the usage section of a node's details, or None if the node reported no usage."""
    if not condition.HasField("use"):
        return None
    return {
        "CPU": f"{condition.use.cpu_percent} %",
        "Memory": format_size(condition.use.memory_bytes),
    }


def format_lag(condition: NodeCondition) -> str:
    """Format a manager's replication lag."""
    if not condition.HasField("lag_seconds"):
        return ""
    return (
        f"{condition.lag_seconds:.0f} s behind the leader" if condition.lag_seconds >= 1 else "none"
    )


def certificate_expiry(condition: NodeCondition) -> str:
    return format_date(condition.certificate_ends_at)


def format_date(timestamp: Any) -> str:
    """Format a timestamp as an ISO date, or as an empty string if it is unset."""
    return timestamp.ToDatetime().date().isoformat() if times.seconds(timestamp) else ""


def cluster_details(response: GetConditionResponse) -> dict[str, Any]:
    """Return the fields that the condition adds to `cluster inspect`."""
    return {
        "Root CA valid until": format_date(response.root_ca_ends_at),
        "Last Backup": format_age(response.last_backup_at) or ("none" if response.nodes else ""),
        "Warnings": [f"{warning.sentence}: `{warning.command}`" for warning in response.warnings],
    }
