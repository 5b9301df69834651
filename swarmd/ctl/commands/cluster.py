"""swarmctl cluster: look at the cluster, and change how it works.

How a new host joins: the command to paste there (pure).
"""

import ipaddress
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import click
import durationpy

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.ctl.click_extensions import AliasedGroup
from swarmd.ctl.client.condition import cluster_details, get_condition
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import quiet_option, show_details
from swarmd.ctl.values import PairStrings, flatten, parse_duration, parse_options, parse_pairs
from swarmd.security import unlock_key as keys

_MAX_PEM_BYTES: Final = 1 << 20


@click.group(cls=AliasedGroup)
def cluster() -> None:
    """Cluster management"""


@cluster.command()
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, quiet: bool, form: str) -> None:
    """List clusters"""
    found = await list_all(control, "cluster")
    rows = [{"ID": one.id, "Name": one.spec.annotations.name} for one in found]
    show_list(form, {"ID": "ID", "Name": "NAME"}, rows, objects=found, quiet=quiet)


@cluster.command(examples="swarmctl cluster inspect --format '{{.JoinTokens.Worker}}'")
@click.argument("name", metavar="[CLUSTER]", default="default")
@inspect_format_option
@with_control
async def inspect(control: Control, name: str, form: str, pretty: bool) -> None:
    """Inspect a cluster"""
    found = await resolve(control, "cluster", name)
    if pretty or form == "pretty":
        show_details(_page(found) | cluster_details(await get_condition(control)))
    else:
        show_objects(form, [found])


def _page(one: api.Cluster) -> dict[str, Any]:
    driver = one.spec.task_defaults.log_driver
    return {
        "ID": one.id,
        "Name": one.spec.annotations.name,
        "Labels": dict(sorted(one.spec.annotations.labels.items())),
        "Orchestration settings": {
            "Task history entries": str(one.spec.orchestration.task_history_retention_limit)
        },
        "Dispatcher settings": {
            "Dispatcher heartbeat period": _go(one.spec.dispatcher.heartbeat_period)
        },
        "Certificate Authority settings": {
            "Certificate Validity Duration": _go(one.spec.ca_config.node_cert_expiry),
            "External CAs": [
                f"{enum_name(api.ExternalCA.CAProtocol, ca.protocol)}: {ca.url}"
                for ca in one.spec.ca_config.external_cas
            ],
            "Join Tokens": {
                "Worker": one.root_ca.join_tokens.worker,
                "Manager": one.root_ca.join_tokens.manager,
            },
        },
        "Default Log Driver": {driver.name: dict(driver.options) or "no options"}
        if driver.name
        else None,
    }


def _go(value: Any) -> str:
    return str(durationpy.to_str(value.ToTimedelta()))


@cluster.command()
@click.argument("name", metavar="[CLUSTER]", default="default")
@click.option("--taskhistory", type=int, help="Historic tasks to keep for each slot or node")
@click.option("--certexpiry", help="How long node certificates are valid, e.g. 2160h")
@click.option(
    "--external-ca",
    multiple=True,
    help="Certificate signing endpoint: protocol=cfssl,url=URL[,cacert=FILE]",
)
@click.option("--heartbeatperiod", help="Period of the agents' heartbeats, e.g. 5s")
@click.option("--log-driver", help="Default log driver")
@click.option(
    "--log-opt", type=PairStrings(), multiple=True, help="Options of the default log driver"
)
@click.option(
    "--rotate-join-token",
    type=click.Choice(("worker", "manager"), case_sensitive=False),
    multiple=True,
    help="Make a new join token for workers or managers; the old one is refused at once",
)
@click.option("--rotate-unlock-key", is_flag=True, help="Make a new unlock key")
@click.option("--autolock/--no-autolock", default=None, help="Seal managers under an unlock key")
@with_control
async def update(control: Control, name: str, **flags: Any) -> None:
    """Update a cluster: only what a flag names is changed"""
    found = await resolve(control, "cluster", name)
    rotated = flags["rotate_join_token"]
    rotation = api.KeyRotation(
        worker_join_token="worker" in rotated,
        manager_join_token="manager" in rotated,
        manager_unlock_key=flags["rotate_unlock_key"],
    )
    request = api.UpdateClusterRequest(
        cluster_id=found.id,
        cluster_version=found.meta.version,
        spec=_changed(found.spec, flags),
        rotation=rotation,
    )
    reply = await control.api.UpdateCluster(request)
    click.echo(reply.cluster.id)
    if rotation.manager_unlock_key or flags["autolock"]:
        await _show_unlock_key(control)


def _changed(spec: api.ClusterSpec, flags: dict[str, Any]) -> api.ClusterSpec:
    if flags["taskhistory"] is not None:
        spec.orchestration.task_history_retention_limit = flags["taskhistory"]
    if flags["certexpiry"] is not None:
        expiry = parse_duration(flags["certexpiry"], "--certexpiry")
        spec.ca_config.node_cert_expiry.CopyFrom(expiry)
    if flags["heartbeatperiod"] is not None:
        period = parse_duration(flags["heartbeatperiod"], "--heartbeatperiod")
        spec.dispatcher.heartbeat_period.CopyFrom(period)
    if flags["external_ca"]:
        del spec.ca_config.external_cas[:]
        spec.ca_config.external_cas.extend(map(parse_external_ca, flags["external_ca"]))
    if flags["log_driver"] is not None:
        spec.task_defaults.log_driver.name = flags["log_driver"]
    if flags["log_driver"] is not None or flags["log_opt"]:
        spec.task_defaults.log_driver.options.clear()
        spec.task_defaults.log_driver.options.update(parse_options(flatten(flags["log_opt"])))
    if flags["autolock"] is not None:
        spec.encryption_config.auto_lock_managers = flags["autolock"]
    return spec


def parse_external_ca(text: str) -> api.ExternalCA:
    parts = parse_pairs(text.split(","), "--external-ca")
    if parts.pop("protocol", "").lower() != "cfssl" or not parts.get("url"):
        raise click.BadParameter(
            f"{text!r} is not protocol=cfssl,url=URL", param_hint="--external-ca"
        )
    url, path = parts.pop("url"), parts.pop("cacert", None)
    for key in parts:
        click.echo(f"Warning: --external-ca: unknown option {key} is ignored", err=True)
    certificate = b"" if path is None else read_pem(Path(path))
    return api.ExternalCA(url=url, options=parts, ca_cert=certificate)


def read_pem(path: Path) -> bytes:
    """Read a certificate or key file."""
    try:
        with path.open("rb") as file:
            return file.read(_MAX_PEM_BYTES)
    except OSError as error:
        raise click.ClickException(f"{path}: {error.strerror}") from error


@cluster.command(examples="swarmctl cluster join-token worker")
@click.argument("role", type=click.Choice(("worker", "manager")))
@click.option("--rotate", is_flag=True, help="Make a new one first; the old one is refused at once")
@click.option("-q", "--quiet", is_flag=True, help="Only show the token")
@with_control
async def join_token(control: Control, role: str, rotate: bool, quiet: bool) -> None:
    """Show the command by which a new host joins as a worker or a manager"""
    (found,) = await list_all(control, "cluster")
    if rotate:
        rotation = api.KeyRotation(**{f"{role}_join_token": True})
        request = api.UpdateClusterRequest(
            cluster_id=found.id, cluster_version=found.meta.version, spec=found.spec
        )
        request.rotation.CopyFrom(rotation)
        found = (await control.api.UpdateCluster(request)).cluster
    token = str(getattr(found.root_ca.join_tokens, role))
    if quiet:
        click.echo(token)
        return
    click.echo(join_instructions(role, token, await list_all(control, "node")))


@cluster.command()
@click.argument("name", metavar="[CLUSTER]", default="default")
@with_control
async def unlock_key(control: Control, name: str) -> None:
    """Show the key that unlocks this cluster's managers"""
    await resolve(control, "cluster", name)
    await _show_unlock_key(control)


async def _show_unlock_key(control: Control) -> None:
    reply = await control.ca.GetUnlockKey(api.GetUnlockKeyRequest())
    if not reply.unlock_key:
        click.echo("Managers are not auto-locked")
        return
    click.echo(f"Managers are auto-locked. Unlock key: {keys.encode(reply.unlock_key)}")


def join_instructions(role: str, token: str, nodes: Iterable[api.Node]) -> str:
    """For a host that is to become a worker or a manager of this cluster."""
    address = _manager(nodes)
    lines = [
        f"To add a {role}, run this on the new host:",
        "",
        f"    swarmd start --join-addr {address} --join-token {token}",
    ]
    if role == "worker":
        lines += ["", "A Docker Engine joins so:", ""]
        lines += [f"    docker swarm join --token {token} {address}"]
    if _is_local(address):
        lines += ["", f"{address} is reached from this host alone. For others, start this node"]
        lines += ["with --listen-remote-api 0.0.0.0:4242."]
    return "\n".join(lines)


def _manager(nodes: Iterable[api.Node]) -> str:
    """The address of a manager that is there; the leader's, if it is known."""
    known = [one.manager_status for one in nodes if one.manager_status.addr]
    known.sort(key=lambda one: not one.leader)
    return known[0].addr if known else "MANAGER:4242"


def _is_local(address: str) -> bool:
    try:
        return ipaddress.ip_address(address.rpartition(":")[0].strip("[]")).is_loopback
    except ValueError:
        return address.startswith("localhost:")
