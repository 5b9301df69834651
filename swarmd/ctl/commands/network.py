"""The `swarmctl network` commands."""

import contextlib
from collections.abc import Iterable
from ipaddress import ip_network
from typing import Any

import click

from swarmd import api
from swarmd.api import networks
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters, filter_option
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import quiet_option, show_details
from swarmd.ctl.values import PairStrings, Strings, flatten, parse_options, parse_pairs
from swarmd.ctl.views.rows import NETWORK_TITLES, name_sort_key, network_fields
from swarmd.rules.networking import addresses, network_addresses
from swarmd.rules.settings import service_warnings
from swarmd.rules.settings.node_reports import wait_for_reports

_FILTERS = {
    **COMMON_FILTERS,
    "driver": lambda network, name: network_fields(network)["Driver"] == name,
}


@click.group(
    cls=AliasedGroup,
    lazy_commands={
        "move": LazyCommand(
            "swarmd.ctl.commands.network_move",
            "Move networks between Docker Engines and swarmd nodes",
        )
    },
)
def network() -> None:
    """Manage networks"""


@network.command(
    examples="swarmctl network create --name front --subnet 10.1.0.0/16 --gateway 10.1.0.1"
)
@click.argument("name_argument", metavar="[NETWORK]", required=False)
@click.option("--name", help="Network name (alternative to the NETWORK argument)")
@click.option("-d", "--driver", help="Network driver")
@click.option(
    "--config-from", help="Use the settings of a network created on each node with --config-only"
)
@click.option(
    "--ipv6", is_flag=True, help="Assign IPv6 addresses (not supported on overlay networks)"
)
@click.option("--scope", type=click.Choice(["swarm"]), help="Network scope")
@click.option("--ipam-driver", help="IP address management (IPAM) driver")
@click.option(
    "--ipam-opt", type=PairStrings(), multiple=True, help="IPAM driver options (key=value)"
)
@click.option(
    "--aux-address",
    type=PairStrings(),
    multiple=True,
    help="Addresses to exclude from allocation (name=address)",
)
@click.option("--subnet", type=Strings(), multiple=True, help="Subnets in CIDR notation")
@click.option("--gateway", type=Strings(), multiple=True, help="Gateway address, one per subnet")
@click.option(
    "--ip-range",
    type=Strings(),
    multiple=True,
    help="Range to allocate addresses from, one per subnet",
)
@click.option(
    *("-o", "--opts", "--opt"),
    type=PairStrings(),
    multiple=True,
    help="Network driver options (key=value, or encrypted)",
)
@click.option("--label", type=PairStrings(), multiple=True, help="Labels (key=value)")
@click.option("--attachable", is_flag=True, help="Allow standalone containers to attach")
@click.option("--internal", is_flag=True, help="Isolate the network from external traffic")
@click.option("--ingress", is_flag=True, help="Use this network for the routing mesh")
@with_control
async def create(
    control: Control, name_argument: str | None, name: str | None, **flags: Any
) -> None:
    """Create a network"""
    if not (name or name_argument):
        raise click.UsageError("a network needs a name")
    if name and name_argument and name != name_argument:
        raise click.UsageError(f"--name {name} conflicts with the argument {name_argument}")
    spec = api.NetworkSpec(
        attachable=flags["attachable"],
        internal=flags["internal"],
        ingress=flags["ingress"],
        ipv6_enabled=flags["ipv6"],
        network=flags["config_from"],
    )
    spec.annotations.name = name or name_argument or ""
    spec.annotations.labels.update(parse_options(flatten(flags["label"])))
    if flags["driver"] or flags["opts"]:
        spec.driver_config.name = flags["driver"] or networks.OVERLAY
        spec.driver_config.options.update(parse_options(flatten(flags["opts"])))
    if flags["ipam_driver"] or flags["ipam_opt"]:
        spec.ipam.driver.name = flags["ipam_driver"] or "default"
        spec.ipam.driver.options.update(parse_pairs(flatten(flags["ipam_opt"]), "--ipam-opt"))
    gateways, ranges = flatten(flags["gateway"]), flatten(flags["ip_range"])
    if max(len(gateways), len(ranges)) > len(flatten(flags["subnet"])):
        raise click.UsageError("each --gateway and --ip-range requires its own --subnet")
    for index, subnet in enumerate(flatten(flags["subnet"])):
        spec.ipam.configs.add(
            subnet=subnet,
            gateway=gateways[index] if index < len(gateways) else "",
            range=ranges[index] if index < len(ranges) else "",
        )
    for host, address in parse_pairs(flatten(flags["aux_address"]), "--aux-address").items():
        _find_subnet_config(spec, address).reserved[host] = address
    await wait_for_reports(lambda: list_all(control, "node"))
    response = await control.api.CreateNetwork(api.CreateNetworkRequest(spec=spec))
    click.echo(response.network.id)
    for warning in service_warnings.of_network(response.network):
        warn(warning)


def _find_subnet_config(spec: api.NetworkSpec, address: str) -> api.IPAMConfig:
    """Return the IPAM config whose subnet contains the address."""
    ip = addresses.parse(address)
    for config in spec.ipam.configs:
        with contextlib.suppress(ValueError):  # the manager rejects invalid subnets
            if ip is not None and ip in ip_network(config.subnet, strict=False):
                return config
    raise click.UsageError(f"--aux-address {address} is not in any --subnet")


@network.command(examples="swarmctl network ls --format '{{.ID}} {{.Name}}'")
@filter_option(_FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, output_format: str) -> None:
    """List networks"""
    selected = apply_filters(await list_all(control, "network"), filters, _FILTERS)
    selected.sort(key=name_sort_key)
    rows = [network_fields(item) for item in selected]
    show_list(output_format, NETWORK_TITLES, rows, objects=selected, quiet=quiet)


@network.command(examples="swarmctl network inspect ingress")
@click.argument("names", metavar="NETWORK...", **name_arguments("network"))
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], output_format: str, pretty: bool
) -> None:
    """Show the details of networks"""
    selected = [await resolve(control, "network", name) for name in names]
    if not pretty and output_format != "pretty":
        show_objects(output_format, selected)
        return
    owners = [*await list_all(control, "service"), *await list_all(control, "node")]
    owners += await list_all(control, "task")
    for item in selected:
        show_details(_details(item, owners))


def _details(network: api.Network, owners: Iterable[Any]) -> dict[str, Any]:
    configs = network.ipam.configs or network.spec.ipam.configs
    usable = network_addresses.size(network)
    return {
        "ID": network.id,
        "Name": network.spec.annotations.name,
        "Driver": network_fields(network)["Driver"],
        "Provided by": "swarmd nodes" if networks.driver(network) == networks.NODES else "",
        "Encrypted": "yes" if networks.is_encrypted(network.spec) else "",
        "Ingress": "yes" if network.spec.ingress else "",
        "Subnets": [f"{config.subnet} gateway {config.gateway or 'any'}" for config in configs],
        "Addresses": f"{_count_used_addresses(network, owners)} of {usable} in use"
        if usable
        else "",
        "Nodes": _attached_nodes(network, owners),
    }


def _count_used_addresses(network: api.Network, owners: Iterable[Any]) -> int:
    """Count the network's addresses that are allocated to services, nodes and tasks."""
    keys = {key for owner in owners for key in network_addresses.of(owner)}
    return sum(key.startswith(f"{network.id} ") for key in keys)


def _attached_nodes(network: api.Network, owners: Iterable[Any]) -> list[str]:
    """List the nodes attached to the network, with their addresses on it."""
    return [
        f"{owner.description.hostname or owner.id} {', '.join(attachment.addresses)}"
        for owner in owners
        if isinstance(owner, api.Node)
        for attachment in owner.attachments
        if attachment.network.id == network.id
    ]


@network.command(examples="swarmctl network prune --force")
@filter_option(COMMON_FILTERS)
@click.option("--force", is_flag=True, help="Skip the confirmation prompt")
@with_control
async def prune(control: Control, filters: tuple[str, ...], *, force: bool) -> None:
    """Remove networks that no service or task uses"""
    from grpc import StatusCode, aio  # noqa: PLC0415 - deferred for startup time

    if not force:
        click.confirm("All unused networks will be removed. Continue?", abort=True)
    selected = apply_filters(await list_all(control, "network"), filters, COMMON_FILTERS)
    for item in sorted(selected, key=name_sort_key):
        if networks.is_ingress(item) or networks.is_predefined(item):
            continue
        try:
            await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=item.id))
        except aio.AioRpcError as error:
            if error.code() is not StatusCode.FAILED_PRECONDITION:  # the network is in use
                raise
        else:
            click.echo(item.spec.annotations.name)


@network.command(examples="swarmctl network rm front")
@click.argument("names", metavar="NETWORK...", **name_arguments("network"))
@with_control
async def remove(control: Control, names: tuple[str, ...]) -> None:
    """Remove networks"""
    for name in names:
        target = await resolve(control, "network", name)
        await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=target.id))
        click.echo(target.id)
