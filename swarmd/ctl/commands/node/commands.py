"""The `swarmctl node` commands."""

import copy
from typing import Any

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.api.enums import enum_name
from swarmd.api.protos.condition_pb2 import NodeCondition
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import SELF, list_all, list_tasks, local_node_id, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.command_line.timeouts import Timeout
from swarmd.ctl.command_line.warning import warn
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
from swarmd.ctl.values import PairStrings, flatten, parse_options
from swarmd.ctl.views.condition import (
    certificate_expiry,
    format_lag,
    get_condition,
    get_usage_fields,
    usage_section,
)
from swarmd.ctl.views.rows import (
    NODE_DEFAULT_COLUMNS,
    NODE_OPTIONAL_COLUMNS,
    NODE_TITLES,
    name_sort_key,
    node_fields,
)
from swarmd.ctl.views.task_table import ps_options, show_ps
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.updates import update_object
from swarmd.rules.scheduling import node_problems

_Availability = api.NodeSpec.Availability
_NANO = 10**9
_FILTERS: dict[str, Predicate] = {
    "id": matches_id,
    "label": lambda node, value: has_label(node.description.engine.labels, value),
    "node.label": lambda node, value: has_label(node.spec.annotations.labels, value),
    "membership": one_of("accepted", "pending")(
        lambda node: enum_name(api.NodeSpec.Membership, node.spec.membership)
    ),
    "name": lambda node, value: node.description.hostname.startswith(value),
    "role": one_of("worker", "manager")(lambda node: enum_name(api.NodeRole, node.role)),
}


@click.group(
    cls=AliasedGroup,
    lazy_commands={
        "add": LazyCommand(
            "swarmd.ctl.commands.node.add", "Add a server to the cluster through SSH"
        ),
        "check": LazyCommand(
            "swarmd.ctl.commands.node.check",
            "Test overlay network connectivity between nodes",
        ),
        "convert": LazyCommand(
            "swarmd.ctl.commands.node.pairing", "Turn a paired host into a single node"
        ),
        "pair": LazyCommand(
            "swarmd.ctl.commands.node.pairing",
            "Pair the Docker Engine and the swarmd node of one host",
        ),
        "retire": LazyCommand(
            "swarmd.ctl.commands.node.retire", "Move everything off a server, and remove it"
        ),
        "roll": LazyCommand(
            "swarmd.ctl.commands.node.roll", "Patch, upgrade or reboot every node in turn"
        ),
    },
)
def node() -> None:
    """Manage nodes"""


@node.command(
    examples="""
    swarmctl node ls --filter role=manager
    swarmctl node ls --format '{{.Hostname}} {{.Status}} {{.TLSStatus}}'
    swarmctl node ls --format 'table {{.Hostname}}\\t{{.CPUPerc}}\\t{{.MemUsage}}'
    """
)
@filter_option(_FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, output_format: str) -> None:
    """List nodes"""
    selected = apply_filters(await list_all(control, "node"), filters, _FILTERS)
    selected.sort(key=name_sort_key)
    (cluster,) = await list_all(control, "cluster")
    local_id = "" if output_format == "table" else await local_node_id(control)  # for {{.Self}}
    root_ca = cluster.root_ca.ca_cert
    usage = await get_usage_fields(control, output_format, selected)
    rows = [node_fields(node, local_id, root_ca) | usage.get(node.id, {}) for node in selected]
    if output_format == "table":  # scripts that use --format expect Docker's states
        for node, row in zip(selected, rows, strict=True):
            if nodes.is_ready(node) and node_problems.is_degraded(node):
                row["Status"] = color_state("Degraded")
    extra_columns = ["Problems"] if any(row["Problems"] for row in rows) else []
    show_list(
        output_format,
        NODE_TITLES,
        rows,
        objects=selected,
        default_columns=[*NODE_DEFAULT_COLUMNS, *extra_columns],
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
@click.option("-a", "--all", "all_tasks", is_flag=True, help="Include stopped tasks")
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], all_tasks: bool, output_format: str, pretty: bool
) -> None:
    """Show the details of nodes"""
    selected = [await resolve(control, "node", name) for name in names]
    if not pretty and output_format != "pretty":
        show_objects(output_format, selected)
        return
    response = await get_condition(control, [node.id for node in selected])
    conditions = {condition.node_id: condition for condition in response.nodes}
    for node in selected:
        show_details(_details(node, conditions.get(node.id, NodeCondition())))
        tasks = await list_tasks(control, node_ids=[node.id])
        if tasks:
            click.echo()
            list_command = f"swarmctl node ps {node.id[:12]}"
            await show_task_summary(control, tasks, list_command, all_tasks=all_tasks)


@node.command(examples="swarmctl node ps --filter desired-state=running self")
@click.argument("names", metavar="[NODE|self]...", nargs=-1, shell_complete=complete_names("node"))
@ps_options
@with_control
async def ps(control: Control, names: tuple[str, ...], **flags: Any) -> None:
    """List the tasks on nodes (default: the local node)"""
    selected = [await resolve(control, "node", name) for name in names or (SELF,)]
    await show_ps(
        control, await list_tasks(control, node_ids=[node.id for node in selected]), **flags
    )


def _details(node: api.Node, condition: NodeCondition) -> dict[str, Any]:
    manager, description = node.manager_status, node.description
    return {
        "ID": node.id,
        "Hostname": description.hostname,
        "Node Labels": _format_labels(node.spec.annotations.labels),
        "Status": {
            "State": color_state(enum_name(api.NodeStatus.State, node.status.state)),
            "Message": node.status.message,
            "Problems": node_problems.summaries(node),
            "Availability": enum_name(_Availability, node.spec.availability),
            "Address": node.status.addr,
            "Certificate valid until": certificate_expiry(condition),
        },
        "Manager status": {
            "Address": manager.addr,
            "Raft status": enum_name(api.RaftMemberStatus.Reachability, manager.reachability),
            "Leader": "yes" if manager.leader else "no",
            "Lag": format_lag(condition),
        }
        if node.HasField("manager_status")
        else None,
        "Platform": {
            "Operating System": description.platform.os,
            "Architecture": description.platform.architecture,
        },
        "Resources": {
            "CPUs": f"{description.resources.nano_cpus / _NANO:g}",
            "Memory": format_size(description.resources.memory_bytes),
            "Generic Resources": _format_generic_resources(description.resources),
        },
        "In use": usage_section(condition),
        "Plugins": _plugins_by_type(description.engine),
        "CSI Plugins": {info.plugin_name: _format_csi_info(info) for info in description.csi_info},
        "Engine Version": description.engine.engine_version,
        "Engine Labels": _format_labels(description.engine.labels),
    }


def _format_labels(labels: Any) -> str:
    return " ".join(f"{key}={value}" for key, value in sorted(labels.items()))


def _format_generic_resources(resources: api.Resources) -> list[str]:
    entries = []
    for resource in resources.generic:
        discrete, named = resource.discrete_resource_spec, resource.named_resource_spec
        entries.append(
            f"{named.kind}={named.value}" if named.kind else f"{discrete.kind}={discrete.value}"
        )
    return entries


def _format_csi_info(info: api.NodeCSIInfo) -> str:
    """Format the node's ID, topology and volume limit as reported by a CSI plugin."""
    limit = f"at most {info.max_volumes_per_node} volumes" if info.max_volumes_per_node else ""
    topology = _format_labels(info.accessible_topology.segments)
    return " ".join(filter(None, (f"as {info.node_id}", topology, limit)))


def _plugins_by_type(engine: api.EngineDescription) -> dict[str, list[str]]:
    kinds: dict[str, list[str]] = {}
    for plugin in sorted(engine.plugins, key=lambda plugin: (plugin.type, plugin.name)):
        if plugin.type != node_problems.PLUGIN:
            kinds.setdefault(plugin.type, []).append(plugin.name)
    return kinds


async def _set_field(
    control: Control,
    names: tuple[str, ...],
    field: str,
    value: int,
    state_name: str,
    *,
    force: bool = False,
) -> None:
    for name in names:
        node = await resolve(control, "node", name)
        if getattr(node.spec, field) == value:
            raise SwarmError(f"node {name} is already {state_name}")
        before = copy.deepcopy(node.spec)
        setattr(node.spec, field, value)
        message = await _describe_effect(control, node, field)
        await _update(control, node, before, force=force)
        _print_notice(message)


def _print_notice(message: str) -> None:
    """Print to stderr: scripts expect these commands to have no output."""
    click.echo(message, err=True)


async def _describe_effect(control: Control, changed: api.Node, field: str) -> str:
    """Describe the effect of a change. Call this first, as a demotion may stop the manager."""
    tasks = await list_tasks(control, node_ids=[changed.id])
    wanted = [task for task in tasks if task.desired_state <= api.TaskState.RUNNING]
    others = [node for node in await list_all(control, "node") if node.id != changed.id]
    alone = not any(map(nodes.can_take_tasks, others))
    plan = []
    if field == "availability" and nodes.is_drained(changed) and wanted and not alone:
        from swarmd.ctl.rollout import drains  # noqa: PLC0415 - deferred for startup time

        plan = await drains.predict(control, changed)
    from swarmd.ctl.commands.node import holding_notices  # noqa: PLC0415 - deferred for startup time

    notices = [messages.describe_change(changed, field, wanted, alone=alone, plan=plan)]
    if field == "desired_role" and changed.spec.desired_role == api.NodeRole.WORKER:
        notices += await holding_notices.warn_of_demotion(control, changed)
    elif field == "availability" and nodes.is_drained(changed) and not alone:
        notices += await holding_notices.warn_of_drain(control, changed)
    return "\n".join(notices)


async def _update(
    control: Control, changed: api.Node, before: api.NodeSpec, *, force: bool = False
) -> None:
    import grpc  # noqa: PLC0415 - deferred for startup time

    from swarmd.rpc.forward import FORCE  # noqa: PLC0415 - deferred for startup time

    if before.desired_role == api.NodeRole.MANAGER != changed.spec.desired_role and not force:
        await _check_uploads(control, changed)
    current = api.Node(id=changed.id, meta=changed.meta, spec=before)
    request = api.UpdateNodeRequest(spec=changed.spec)

    async def call_forced(method: str, message: Any) -> Any:
        return await control.call(method, message, metadata=(NO_RECEIVE_LIMIT, FORCE))

    try:
        await update_object(control.call, current, request)
    except grpc.aio.AioRpcError as error:
        if not force or error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
            raise
        await update_object(call_forced, current, request)
        warn(
            f"demoting node {changed.id} leaves the cluster with no quorum. Restore"
            " another manager: the API is unavailable until then, but tasks keep running"
        )


async def _check_uploads(control: Control, manager: api.Node) -> None:
    from swarmd.rpc.holdings import check_demotion  # noqa: PLC0415 - deferred for startup time

    try:
        await check_demotion(control.channel, manager.id)
    except FailedPreconditionError as error:
        raise FailedPreconditionError(
            f"cannot demote node {manager.id}: {error}, or run"
            f" `swarmctl node demote --force {manager.id}`"
        ) from error


_nodes_argument = click.argument("names", metavar="NODE|self...", **name_arguments("node"))


@node.command(examples="swarmctl node activate worker1")
@_nodes_argument
@with_control
async def activate(control: Control, names: tuple[str, ...]) -> None:
    """Allow nodes to receive tasks again"""
    await _set_field(control, names, "availability", _Availability.ACTIVE, "active")


@node.command(examples="swarmctl node pause worker1")
@_nodes_argument
@with_control
async def pause(control: Control, names: tuple[str, ...]) -> None:
    """Stop scheduling new tasks on nodes, but keep existing tasks"""
    await _set_field(control, names, "availability", _Availability.PAUSE, "paused")


@node.command(
    examples="""
    swarmctl node drain worker1
    swarmctl node drain --wait --timeout 300 worker1
    """
)
@_nodes_argument
@click.option("-w", "--wait", is_flag=True, help="Wait until the tasks are running elsewhere")
@click.option(
    "--timeout",
    "timeout_seconds",
    type=Timeout(),
    help="Maximum time to wait, such as 90 (seconds) or 5m (implies --wait; default: no limit)",
)
@with_control
async def drain(
    control: Control, names: tuple[str, ...], wait: bool, timeout_seconds: float | None
) -> None:
    """Move tasks off nodes and stop scheduling new ones

    Tasks move according to their service's update settings. A task that cannot move is stopped.
    With --wait, the command fails and names such tasks, and also accepts nodes that are already
    drained.
    """
    if not wait and timeout_seconds is None:
        await _set_field(control, names, "availability", _Availability.DRAIN, "drained")
        return
    from swarmd.ctl.rollout import drains  # noqa: PLC0415 - deferred for startup time

    selected = {node.id: node for node in [await resolve(control, "node", name) for name in names]}
    before = await drains.list_leaving(control, selected.values())
    undrained = tuple(node.id for node in selected.values() if not nodes.is_drained(node))
    await _set_field(control, undrained, "availability", _Availability.DRAIN, "drained")
    await drains.wait_until_drained(control, list(selected.values()), before, timeout_seconds)


@node.command(examples="swarmctl node promote worker1 worker2")
@_nodes_argument
@with_control
async def promote(control: Control, names: tuple[str, ...]) -> None:
    """Promote workers to managers"""
    await _set_field(control, names, "desired_role", api.NodeRole.MANAGER, "a manager")


@node.command(examples="swarmctl node demote manager2")
@_nodes_argument
@click.option(
    "-f", "--force", is_flag=True, help="Demote even if the cluster could lose quorum or an upload"
)
@with_control
async def demote(control: Control, names: tuple[str, ...], force: bool) -> None:
    """Demote managers to workers

    The command fails if the remaining managers would not have a quorum, or if the manager has the
    only copy of an upload.
    """
    await _set_field(control, names, "desired_role", api.NodeRole.WORKER, "a worker", force=force)


@node.command(
    examples="""
    swarmctl node update --label-add zone=a --label-rm old worker1
    swarmctl node update --availability drain worker1
    """
)
@click.argument("name", metavar="NODE|self", shell_complete=complete_names("node"))
@click.option("--label", type=PairStrings(), multiple=True, help="Replace all labels (key=value)")
@click.option("--label-add", multiple=True, help="Add labels (key=value)")
@click.option("--label-rm", multiple=True, help="Remove labels by key")
@click.option(
    "--availability",
    type=click.Choice(("active", "pause", "drain")),
    help="Scheduling availability",
)
@click.option("--role", type=click.Choice(("worker", "manager")), help="Node role")
@with_control
async def update(control: Control, name: str, **flags: Any) -> None:
    """Update the labels, availability or role of a node"""
    node = await resolve(control, "node", name)
    before = api.NodeSpec()
    before.CopyFrom(node.spec)
    _apply_flags(node.spec, flags)
    if node.spec == before:
        click.echo(f"{name} is already up to date: nothing changed", err=True)
        return
    changed = [
        field
        for field in ("availability", "desired_role")
        if getattr(node.spec, field) != getattr(before, field)
    ]
    notices = [await _describe_effect(control, node, field) for field in changed]
    await _update(control, node, before)
    for notice in notices:
        _print_notice(notice)


def _apply_flags(spec: api.NodeSpec, flags: dict[str, Any]) -> None:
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
@_nodes_argument
@click.option("-f", "--force", is_flag=True, help="Remove nodes even if they are not down")
@with_control
async def remove(control: Control, names: tuple[str, ...], force: bool) -> None:
    """Remove nodes from the cluster

    The command moves nothing, and names what existed only on each node. To move a server's data and
    replicas first, use `swarmctl node retire`.
    """
    from swarmd.ctl.commands.node import holding_notices  # noqa: PLC0415 - deferred for startup time

    for name in names:
        node = await resolve(control, "node", name)
        notices = await holding_notices.warn_of_removal(control, node)
        await control.api.RemoveNode(api.RemoveNodeRequest(node_id=node.id, force=force))
        click.echo(node.id)
        for notice in notices:
            _print_notice(notice)
