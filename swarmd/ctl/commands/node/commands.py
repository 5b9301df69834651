"""swarmctl node: which nodes there are, and what they may do."""

import copy
from typing import Any

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.api.enums import enum_name
from swarmd.api.protos.condition_pb2 import NodeCondition
from swarmd.ctl.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.client.condition import (
    certificate_expiry,
    format_lag,
    get_condition,
    get_usage_fields,
    usage_section,
)
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import SELF, list_all, list_tasks, local_node_id, resolve
from swarmd.ctl.client.updating import send_update
from swarmd.ctl.commands.node import messages
from swarmd.ctl.commands.task import show_task_summary
from swarmd.ctl.completion import complete_names, name_arguments
from swarmd.ctl.output.filtering import (
    Predicate,
    apply_filters,
    filter_option,
    has_label,
    matches_id,
    one_of,
)
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import color_state, format_size, quiet_option, show_details
from swarmd.ctl.output.rows import (
    NODE_DEFAULT_COLUMNS,
    NODE_OPTIONAL_COLUMNS,
    NODE_TITLES,
    name_sort_key,
    node_fields,
)
from swarmd.ctl.output.task_table import ps_options, show_ps
from swarmd.ctl.values import PairStrings, flatten, parse_options
from swarmd.errors import SwarmError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT

_Availability = api.NodeSpec.Availability
_NANO = 10**9
_FILTERS: dict[str, Predicate] = {
    "id": matches_id,
    "label": lambda one, wanted: has_label(one.description.engine.labels, wanted),
    "node.label": lambda one, wanted: has_label(one.spec.annotations.labels, wanted),
    "membership": one_of("accepted", "pending")(
        lambda one: enum_name(api.NodeSpec.Membership, one.spec.membership)
    ),
    "name": lambda one, wanted: one.description.hostname.startswith(wanted),
    "role": one_of("worker", "manager")(lambda one: enum_name(api.NodeRole, one.role)),
}


@click.group(
    cls=AliasedGroup,
    late={
        "check": LazyCommand(
            "swarmd.ctl.commands.node.check",
            "Check that containers on all Docker Engines reach each other",
        )
    },
)
def node() -> None:
    """Node management"""


@node.command(
    examples="""
    swarmctl node ls --filter role=manager
    swarmctl node ls --format '{{.Hostname}} {{.Status}} {{.TLSStatus}}'
    swarmctl node ls --format 'table {{.Hostname}}\t{{.CPUPerc}}\t{{.MemUsage}}'
    """
)
@filter_option(_FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, form: str) -> None:
    """List nodes"""
    found = apply_filters(await list_all(control, "node"), filters, _FILTERS)
    found.sort(key=name_sort_key)
    (cluster,) = await list_all(control, "cluster")
    asked = "" if form == "table" else await local_node_id(control)  # for {{.Self}} alone
    root = cluster.root_ca.ca_cert
    uses = await get_usage_fields(control, form, found)
    rows = [node_fields(one, asked, root) | uses.get(one.id, {}) for one in found]
    show_list(
        form,
        NODE_TITLES,
        rows,
        objects=found,
        default_columns=NODE_DEFAULT_COLUMNS,
        optional_columns=NODE_OPTIONAL_COLUMNS,
        quiet=quiet,
    )


@node.command(
    examples="""
    swarmctl node inspect self
    swarmctl node inspect --format '{{.ManagerStatus.Leader}}' self
    """
)
@click.argument("names", metavar="NODE|self...", **name_arguments("node"))
@click.option(
    "-a", "--all", "all_tasks", is_flag=True, help="Show all tasks, not just those that run"
)
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], all_tasks: bool, form: str, pretty: bool
) -> None:
    """Inspect nodes"""
    found = [await resolve(control, "node", name) for name in names]
    if not pretty and form != "pretty":
        show_objects(form, found)
        return
    told = await get_condition(control, [one.id for one in found])
    conditions = {one.node_id: one for one in told.nodes}
    for one in found:
        show_details(_page(one, conditions.get(one.id, NodeCondition())))
        tasks = await list_tasks(control, node_ids=[one.id])
        if tasks:
            click.echo()
            owner = f"swarmctl node ps {one.id[:12]}"
            await show_task_summary(control, tasks, owner, all_tasks=all_tasks)


@node.command(examples="swarmctl node ps --filter desired-state=running self")
@click.argument("names", metavar="[NODE|self]...", nargs=-1, shell_complete=complete_names("node"))
@ps_options
@with_control
async def ps(control: Control, names: tuple[str, ...], **flags: Any) -> None:
    """List the tasks of nodes: by default, of the node that answers"""
    found = [await resolve(control, "node", name) for name in names or (SELF,)]
    await show_ps(control, await list_tasks(control, node_ids=[one.id for one in found]), **flags)


def _page(one: api.Node, now: NodeCondition) -> dict[str, Any]:
    manager, about = one.manager_status, one.description
    return {
        "ID": one.id,
        "Hostname": about.hostname,
        "Node Labels": _labels(one.spec.annotations.labels),
        "Status": {
            "State": color_state(enum_name(api.NodeStatus.State, one.status.state)),
            "Message": one.status.message,
            "Availability": enum_name(_Availability, one.spec.availability),
            "Address": one.status.addr,
            "Certificate valid until": certificate_expiry(now),
        },
        "Manager status": {
            "Address": manager.addr,
            "Raft status": enum_name(api.RaftMemberStatus.Reachability, manager.reachability),
            "Leader": "yes" if manager.leader else "no",
            "Lag": format_lag(now),
        }
        if one.HasField("manager_status")
        else None,
        "Platform": {
            "Operating System": about.platform.os,
            "Architecture": about.platform.architecture,
        },
        "Resources": {
            "CPUs": f"{about.resources.nano_cpus / _NANO:g}",
            "Memory": format_size(about.resources.memory_bytes),
            "Generic Resources": _generic(about.resources),
        },
        "In use": usage_section(now),
        "Plugins": _plugins(about.engine),
        "CSI Plugins": {one.plugin_name: _csi(one) for one in about.csi_info},
        "Engine Version": about.engine.engine_version,
        "Engine Labels": _labels(about.engine.labels),
    }


def _labels(labels: Any) -> str:
    return " ".join(f"{key}={value}" for key, value in sorted(labels.items()))


def _generic(resources: api.Resources) -> list[str]:
    found = []
    for one in resources.generic:
        discrete, named = one.discrete_resource_spec, one.named_resource_spec
        found.append(
            f"{named.kind}={named.value}" if named.kind else f"{discrete.kind}={discrete.value}"
        )
    return found


def _csi(info: api.NodeCSIInfo) -> str:
    """What the plugin calls the node, where that is, and how many volumes fit."""
    most = f"at most {info.max_volumes_per_node} volumes" if info.max_volumes_per_node else ""
    where = _labels(info.accessible_topology.segments)
    return " ".join(filter(None, (f"as {info.node_id}", where, most)))


def _plugins(engine: api.EngineDescription) -> dict[str, list[str]]:
    kinds: dict[str, list[str]] = {}
    for plugin in sorted(engine.plugins, key=lambda plugin: (plugin.type, plugin.name)):
        kinds.setdefault(plugin.type, []).append(plugin.name)
    return kinds


async def _change(
    control: Control,
    names: tuple[str, ...],
    field: str,
    value: int,
    already: str,
    *,
    force: bool = False,
) -> None:
    for name in names:
        found = await resolve(control, "node", name)
        if getattr(found.spec, field) == value:
            raise SwarmError(f"node {name} is already {already}")
        before = copy.deepcopy(found.spec)
        setattr(found.spec, field, value)
        news = await _news(control, found, field)
        await _update(control, found, before, force=force)
        _tell(news)


def _tell(news: str) -> None:
    """Print to stderr: scripts expect these commands to have no output."""
    click.echo(news, err=True)


async def _news(control: Control, changed: api.Node, field: str) -> str:
    """What the change brings about; asked before it, as it may end the manager that is asked."""
    there = await list_tasks(control, node_ids=[changed.id])
    count = sum(one.desired_state <= api.TaskState.RUNNING for one in there)
    others = [one for one in await list_all(control, "node") if one.id != changed.id]
    alone = not any(map(nodes.can_take_tasks, others))
    return messages.describe_change(changed, field, count, alone=alone)


async def _update(
    control: Control, changed: api.Node, before: api.NodeSpec, *, force: bool = False
) -> None:
    import grpc  # noqa: PLC0415  lists do without it

    from swarmd.rpc.forward import FORCE  # noqa: PLC0415  as above

    request = api.UpdateNodeRequest(node_id=changed.id, spec=changed.spec)

    async def send(version: api.Version) -> Any:
        request.node_version.CopyFrom(version)
        return await control.api.UpdateNode(request)

    async def read() -> Any:
        return (await control.api.GetNode(api.GetNodeRequest(node_id=changed.id))).node

    try:
        await send_update(send, read, changed.meta.version, before)
    except grpc.aio.AioRpcError as error:
        if not force or error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
            raise
        click.echo(f"Warning: going on, though {error.details()}", err=True)
        await control.api.UpdateNode(request, metadata=(NO_RECEIVE_LIMIT, FORCE))


_nodes = click.argument("names", metavar="NODE|self...", **name_arguments("node"))


@node.command(examples="swarmctl node activate worker1")
@_nodes
@with_control
async def activate(control: Control, names: tuple[str, ...]) -> None:
    """Activate nodes: they get tasks again"""
    await _change(control, names, "availability", _Availability.ACTIVE, "active")


@node.command(examples="swarmctl node pause worker1")
@_nodes
@with_control
async def pause(control: Control, names: tuple[str, ...]) -> None:
    """Pause nodes: their tasks go on, new ones go elsewhere"""
    await _change(control, names, "availability", _Availability.PAUSE, "paused")


@node.command(examples="swarmctl node drain worker1")
@_nodes
@with_control
async def drain(control: Control, names: tuple[str, ...]) -> None:
    """Drain nodes: their tasks move to others"""
    await _change(control, names, "availability", _Availability.DRAIN, "drained")


@node.command(examples="swarmctl node promote worker1 worker2")
@_nodes
@with_control
async def promote(control: Control, names: tuple[str, ...]) -> None:
    """Promote workers to managers"""
    await _change(control, names, "desired_role", api.NodeRole.MANAGER, "a manager")


@node.command(examples="swarmctl node demote manager2")
@_nodes
@click.option("-f", "--force", is_flag=True, help="Say what is at stake, and go on")
@with_control
async def demote(control: Control, names: tuple[str, ...], force: bool) -> None:
    """Demote managers to workers: refused where those that stay would have no quorum"""
    await _change(control, names, "desired_role", api.NodeRole.WORKER, "a worker", force=force)


@node.command(
    examples="""
    swarmctl node update --label-add zone=a --label-rm old worker1
    swarmctl node update --availability drain worker1
    """
)
@click.argument("name", metavar="NODE|self", shell_complete=complete_names("node"))
@click.option("--label", type=PairStrings(), multiple=True, help="Labels (key=value), for all")
@click.option("--label-add", multiple=True, help="Add labels (key=value)")
@click.option("--label-rm", multiple=True, help="Remove labels, by key")
@click.option("--availability", type=click.Choice(("active", "pause", "drain")))
@click.option("--role", type=click.Choice(("worker", "manager")))
@with_control
async def update(control: Control, name: str, **flags: Any) -> None:
    """Update a node: only what a flag names is changed"""
    found = await resolve(control, "node", name)
    before = api.NodeSpec()
    before.CopyFrom(found.spec)
    _merge(found.spec, flags)
    if found.spec == before:
        click.echo(f"{name} is already as asked: nothing changed", err=True)
        return
    changed = [
        field
        for field in ("availability", "desired_role")
        if getattr(found.spec, field) != getattr(before, field)
    ]
    news = [await _news(control, found, field) for field in changed]
    await _update(control, found, before)
    for one in news:
        _tell(one)


def _merge(spec: api.NodeSpec, flags: dict[str, Any]) -> None:
    labels = spec.annotations.labels
    if flags["label"]:
        labels.clear()
    for key in flags["label_rm"]:
        if key not in labels:
            raise SwarmError(f"the node has no label {key!r}")
        labels.pop(key)
    labels.update(parse_options((*flatten(flags["label"]), *flags["label_add"])))
    if flags["availability"]:
        spec.availability = _Availability.Value(flags["availability"].upper())
    if flags["role"]:
        spec.desired_role = api.NodeRole.Value(flags["role"].upper())


@node.command(examples="swarmctl node rm --force worker1")
@_nodes
@click.option("-f", "--force", is_flag=True, help="Remove them although they are up")
@with_control
async def remove(control: Control, names: tuple[str, ...], force: bool) -> None:
    """Remove nodes"""
    for name in names:
        found = await resolve(control, "node", name)
        await control.api.RemoveNode(api.RemoveNodeRequest(node_id=found.id, force=force))
        click.echo(found.id)
