"""Decide whether a server can be added to a cluster, and let it connect."""

from collections.abc import Sequence

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.settings_pb2 import OpenRemotePortRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.servers.setup import Server
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.lists import if_supported
from swarmd.rpc.sockets import is_loopback, split_host_port


def why_refused(server: Server, cluster_id: str, members: Sequence[api.Node]) -> str:
    """Return the reason, which follows the server's address in a sentence, or ""."""
    hostname = server.hostname.lower()
    namesakes = [node for node in members if node.description.hostname.lower() == hostname]
    if server.identity is None:
        if not namesakes:
            return ""
        fix = "rename it with `hostnamectl set-hostname`"
        if nodes.is_down(namesakes[0]):
            fix += f", or retire that node, which is down: `swarmctl node retire {namesakes[0].id}`"
        return f"has the hostname {server.hostname}, as node {namesakes[0].id} does: {fix}"
    leave = "to stop its tasks and delete its cluster state, run `swarmd leave --force` there"
    if server.identity.cluster_id != cluster_id:
        return f"belongs to another cluster ({server.identity.cluster_id}): {leave}"
    node = next((node for node in members if node.id == server.identity.node_id), None)
    if node is None:
        return f"was removed from this cluster: {leave}"
    if nodes.is_ready(node) and server.state != "ready" and node not in namesakes:
        return f"has the identity of {node.description.hostname}. If it is a copy: {leave}"
    return ""


async def open_port(control: Control) -> None:
    """Make a manager that has listened on loopback so far accept other hosts."""
    response = await if_supported(control.remote_port.OpenRemotePort(OpenRemotePortRequest()))
    if response and response.address:
        click.echo(f"The manager now listens on {response.address} for other nodes", err=True)


def join_addresses(members: Sequence[api.Node]) -> list[str]:
    """Return the manager addresses that another host can use, with the leader's first."""
    managers = sorted((node.manager_status for node in members), key=lambda m: not m.leader)
    addresses = [manager.addr for manager in managers if manager.addr]
    if usable := [addr for addr in addresses if not is_loopback(split_host_port(addr)[0])]:
        return usable
    raise FailedPreconditionError(
        f"other hosts cannot reach the manager's address ({', '.join(addresses) or 'none'}):"
        " restart it with --listen-remote-api 0.0.0.0:4242 --advertise-remote-api ADDRESS"
    )


def other_versions(version: str, members: Sequence[api.Node]) -> list[str]:
    """Return the managers' versions that differ. A node with Docker reports Docker's instead."""
    versions = {
        node.description.engine.engine_version
        for node in members
        if nodes.is_manager(node) and not nodes.has_engine(node, "docker")
    }
    return sorted(versions - {version, ""})
