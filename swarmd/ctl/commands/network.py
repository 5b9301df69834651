"""swarmctl network: the cluster's networks."""

import contextlib
from collections.abc import Iterable
from ipaddress import ip_network
from typing import Any

import click

from swarmd import api
from swarmd.api import addresses, network_addresses, networks, service_warnings
from swarmd.ctl.click_extensions import AliasedGroup
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters, filter_option
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import quiet_option, show_details
from swarmd.ctl.output.rows import NETWORK_TITLES, name_sort_key, network_fields
from swarmd.ctl.values import PairStrings, Strings, flatten, parse_options, parse_pairs

_FILTERS = {**COMMON_FILTERS, "driver": lambda one, name: network_fields(one)["Driver"] == name}


@click.group(cls=AliasedGroup)
def network() -> None:
    """Network management"""


@network.command(
    examples="swarmctl network create --name front --subnet 10.1.0.0/16 --gateway 10.1.0.1"
)
@click.argument("named", metavar="[NETWORK]", required=False)
@click.option("--name", help="Network name, if it is not given as an argument")
@click.option("-d", "--driver", help="Network driver")
@click.option(
    "--config-from", help="Network of each node that has the settings, made with --config-only"
)
@click.option("--ipv6", is_flag=True, help="Give addresses of IPv6 too")
@click.option("--scope", type=click.Choice(["swarm"]), help="Networks here are the cluster's")
@click.option("--ipam-driver", help="Driver of its addresses")
@click.option("--ipam-opt", type=PairStrings(), multiple=True, help="Options of that driver")
@click.option(
    "--aux-address", type=PairStrings(), multiple=True, help="Addresses to keep free (name=address)"
)
@click.option("--subnet", type=Strings(), multiple=True, help="Subnets in CIDR form")
@click.option("--gateway", type=Strings(), multiple=True, help="A gateway for each subnet")
@click.option("--ip-range", type=Strings(), multiple=True, help="A range for each subnet")
@click.option(
    *("-o", "--opts", "--opt"),
    type=PairStrings(),
    multiple=True,
    help="Options of the driver (key=value, or encrypted)",
)
@click.option("--label", type=PairStrings(), multiple=True, help="Labels (key=value)")
@click.option("--attachable", is_flag=True, help="Let containers attach to it by hand")
@click.option("--internal", is_flag=True, help="Keep it from the outside")
@click.option("--ingress", is_flag=True, help="Make it the routing mesh's")
@with_control
async def create(control: Control, named: str | None, name: str | None, **flags: Any) -> None:
    """Create a network"""
    if not (name or named):
        raise click.UsageError("a network needs a name")
    if name and named and name != named:
        raise click.UsageError(f"--name {name} conflicts with the argument {named}")
    spec = api.NetworkSpec(
        attachable=flags["attachable"],
        internal=flags["internal"],
        ingress=flags["ingress"],
        ipv6_enabled=flags["ipv6"],
        network=flags["config_from"],
    )
    spec.annotations.name = name or named or ""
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
    for what, address in parse_pairs(flatten(flags["aux_address"]), "--aux-address").items():
        _config_of(spec, address).reserved[what] = address
    reply = await control.api.CreateNetwork(api.CreateNetworkRequest(spec=spec))
    click.echo(reply.network.id)
    for warning in service_warnings.of_network(reply.network):
        click.echo(f"Warning: {warning}", err=True)


def _config_of(spec: api.NetworkSpec, address: str) -> api.IPAMConfig:
    """The subnet that has this address."""
    found = addresses.parse(address)
    for one in spec.ipam.configs:
        with contextlib.suppress(ValueError):  # a bad subnet is refused with the rest
            if found is not None and found in ip_network(one.subnet, strict=False):
                return one
    raise click.UsageError(f"--aux-address {address}: no --subnet has it")


@network.command(examples="swarmctl network ls --format '{{.ID}} {{.Name}}'")
@filter_option(_FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, form: str) -> None:
    """List networks"""
    found = apply_filters(await list_all(control, "network"), filters, _FILTERS)
    found.sort(key=name_sort_key)
    rows = [network_fields(one) for one in found]
    show_list(form, NETWORK_TITLES, rows, objects=found, quiet=quiet)


@network.command(examples="swarmctl network inspect ingress")
@click.argument("names", metavar="NETWORK...", **name_arguments("network"))
@inspect_format_option
@with_control
async def inspect(control: Control, names: tuple[str, ...], form: str, pretty: bool) -> None:
    """Inspect networks"""
    found = [await resolve(control, "network", name) for name in names]
    if not pretty and form != "pretty":
        show_objects(form, found)
        return
    holders = [*await list_all(control, "service"), *await list_all(control, "node")]
    holders += await list_all(control, "task")
    for one in found:
        show_details(_page(one, holders))


def _page(one: api.Network, holders: Iterable[Any]) -> dict[str, Any]:
    configs = one.ipam.configs or one.spec.ipam.configs
    usable = network_addresses.size(one)
    return {
        "ID": one.id,
        "Name": one.spec.annotations.name,
        "Driver": network_fields(one)["Driver"],
        "Carried by": "swarmd's nodes" if networks.driver(one) == networks.NODES else "",
        "Encrypted": "yes" if networks.is_encrypted(one.spec) else "",
        "Ingress": "yes" if one.spec.ingress else "",
        "Subnets": [f"{each.subnet} gateway {each.gateway or 'any'}" for each in configs],
        "Addresses": f"{_used(one, holders)} of {usable} in use" if usable else "",
        "Nodes": _nodes(one, holders),
    }


def _used(network: api.Network, holders: Iterable[Any]) -> int:
    """How many addresses of it services, nodes and tasks have."""
    keys = {key for one in holders for key in network_addresses.of(one)}
    return sum(key.startswith(f"{network.id} ") for key in keys)


def _nodes(network: api.Network, holders: Iterable[Any]) -> list[str]:
    """Those that are on it, each with its own address there."""
    return [
        f"{one.description.hostname or one.id} {', '.join(attached.addresses)}"
        for one in holders
        if isinstance(one, api.Node)
        for attached in one.attachments
        if attached.network.id == network.id
    ]


@network.command(examples="swarmctl network prune --force")
@filter_option(COMMON_FILTERS)
@click.option("--force", is_flag=True, help="Do not ask")
@with_control
async def prune(control: Control, filters: tuple[str, ...], *, force: bool) -> None:
    """Remove networks that no service and no task is on"""
    from grpc import StatusCode, aio  # noqa: PLC0415  lists do without it

    if not force:
        click.confirm("All networks that nothing is on will be removed. Go on?", abort=True)
    found = apply_filters(await list_all(control, "network"), filters, COMMON_FILTERS)
    for one in sorted(found, key=name_sort_key):
        if networks.is_ingress(one) or networks.is_predefined(one):
            continue
        try:
            await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=one.id))
        except aio.AioRpcError as error:
            if error.code() is not StatusCode.FAILED_PRECONDITION:  # it is in use
                raise
        else:
            click.echo(one.spec.annotations.name)


@network.command(examples="swarmctl network rm front")
@click.argument("names", metavar="NETWORK...", **name_arguments("network"))
@with_control
async def remove(control: Control, names: tuple[str, ...]) -> None:
    """Remove networks"""
    for name in names:
        found = await resolve(control, "network", name)
        await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=found.id))
        click.echo(found.id)
