"""The check for overlay networks that hide a name server, gateway or route of this host."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Network

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.cli.doctor.findings import Finding, ok, skipped, warning
from swarmd.config import NodeConfig
from swarmd.state import mirror
from swarmd.state.state_dir import StateDir
from swarmd.system.network import host_network


def check_subnets(config: NodeConfig) -> Iterator[Finding]:
    """Check this node's networks. The agent's files are used, so that no manager is needed."""
    state_dir = StateDir(config.state_dir)
    try:
        node = api.Node.FromString(mirror.read(state_dir.attachments))
        discovery = FollowResponse.FromString(mirror.read(state_dir.discovery))
    except (FileNotFoundError, DecodeError):
        yield skipped("this node has no record of an overlay network")
        return
    routes, name_servers = host_network.read_routes(), host_network.read_name_servers()
    gateways, ranges = host_network.gateways(routes), host_network.routed_ranges(routes)
    findings = []
    for network in filter(networks.spans_nodes, (entry.network for entry in node.attachments)):
        subnet = IPv4Network(network.ipam.configs[0].subnet)
        # An administrator may set aside a part of a wider route.
        is_chosen = (
            network.spec.ipam.configs or networks.ROUTED_POOL in network.driver_state.options
        )
        hidden = host_network.find_hidden(subnet, name_servers, gateways) + [
            f"route to {route} on {device}"
            for route, device in ranges.items()
            if route.subnet_of(subnet) or (route.overlaps(subnet) and not is_chosen)
        ]
        if hidden:
            name = network.spec.annotations.name
            message = f"network {name} ({subnet}) overlaps this host's {', '.join(hidden)}"
            findings.append(warning(message, _describe_move(network, discovery)))
    yield from findings or [ok("no overlay network hides a name server, gateway or route")]


def _describe_move(network: api.Network, discovery: FollowResponse) -> str:
    aliases = {
        service.name: entry.aliases
        for service in discovery.services
        for entry in service.networks
        if entry.id == network.id
    }
    names = sorted(aliases)
    # The managers replace an automatic subnet once its services are stopped.
    is_replaced = network.spec.ipam.configs or not names
    if is_replaced and names and networks.is_ingress(network):
        return (
            f"on a manager, remove the published ports of {', '.join(names)}, run"
            f" {_format(_recreate(network.spec, {}))}, and publish the ports again"
        )
    commands = _recreate(network.spec, aliases) if is_replaced else []
    if names:
        commands = [["service", "stop", *names], *commands, ["service", "start", *names]]
    return f"to move it to a free subnet, run this on a manager: {_format(commands)}"


def _recreate(spec: api.NetworkSpec, aliases: Mapping[str, Sequence[str]]) -> list[list[str]]:
    """Return the commands that replace a network with one that has an automatic subnet."""
    name, update = spec.annotations.name, ("service", "update", "--detach")
    flags = [f"--{flag}" for flag in ("attachable", "ingress", "internal") if getattr(spec, flag)]
    for flag, pairs in (
        ("--opt", spec.driver_config.options),
        ("--label", spec.annotations.labels),
    ):
        flags += [f"{flag}={key}={value}" for key, value in sorted(pairs.items())]
    return [
        *([*update, "--network-rm", name, service] for service in aliases),
        ["network", "rm", name],
        ["network", "create", *flags, name],
        *(
            [*update, "--network-add", ",alias=".join([f"name={name}", *names]), service]
            for service, names in aliases.items()
        ),
    ]


def _format(commands: Sequence[Sequence[str]]) -> str:
    return f"`{' && '.join(shlex.join(['swarmctl', *command]) for command in commands)}`"
