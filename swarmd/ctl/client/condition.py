"""What the leader knows beside its store: nodes' use of their hosts, lags, the last backup."""

from collections.abc import Iterable
from typing import Any

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.condition_pb2 import (
    GetConditionRequest,
    GetConditionResponse,
    NodeCondition,
)
from swarmd.ctl.client.connection import Control
from swarmd.ctl.output.render import format_age, format_size
from swarmd.ctl.output.rows import USAGE_TITLES
from swarmd.rpc.lists import get_status_name


async def get_condition(control: Control, node_ids: Iterable[str] = ()) -> GetConditionResponse:
    """Of these nodes, or all; empty where the managers are older, or SwarmKit's."""
    try:
        request = GetConditionRequest(node_ids=node_ids)
        found: GetConditionResponse = await control.condition.GetCondition(request)
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            return GetConditionResponse()
        raise
    return found


async def get_usage_fields(
    control: Control, form: str, found: Iterable[api.Node]
) -> dict[str, Any]:
    """By node, the fields of USE_TITLES, if the format asks for any."""
    if not any(name in form for name in USAGE_TITLES):
        return {}
    known = {one.node_id: one for one in (await get_condition(control)).nodes}
    return {
        one.id: usage_fields(known.get(one.id, NodeCondition()), one.description.resources)
        for one in found
    }


def usage_fields(one: NodeCondition, offered: api.Resources) -> dict[str, str]:
    """As `docker stats` calls and writes them."""
    if not one.HasField("use"):
        return dict.fromkeys(USAGE_TITLES, "")
    memory = f"{format_size(one.use.memory_bytes)} / {format_size(offered.memory_bytes)}"
    return {"CPUPerc": f"{one.use.cpu_percent}%", "MemUsage": memory}


def usage_section(one: NodeCondition) -> dict[str, str] | None:
    """For a page about the node."""
    if not one.HasField("use"):
        return None
    return {"CPU": f"{one.use.cpu_percent} %", "Memory": format_size(one.use.memory_bytes)}


def format_lag(one: NodeCondition) -> str:
    """A manager's."""
    if not one.HasField("lag_seconds"):
        return ""
    return f"{one.lag_seconds:.0f} s behind the leader" if one.lag_seconds >= 1 else "none"


def certificate_expiry(one: NodeCondition) -> str:
    return format_date(one.certificate_ends_at)


def format_date(stamp: Any) -> str:
    """A date; nothing for no time."""
    return stamp.ToDatetime().date().isoformat() if times.seconds(stamp) else ""


def cluster_details(found: GetConditionResponse) -> dict[str, Any]:
    """What a page about the cluster says of its condition."""
    return {
        "Root CA valid until": format_date(found.root_ca_ends_at),
        "Last Backup": format_age(found.last_backup_at) or ("none" if found.nodes else ""),
        "Warnings": [f"{one.sentence}: `{one.command}`" for one in found.warnings],
    }
