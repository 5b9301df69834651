"""The `swarmctl cluster` commands."""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import click
import durationpy

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.api.protos.settings_pb2 import GetSettingsRequest, UpdateSettingsRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import quiet_option, show_details
from swarmd.ctl.values import PairStrings, flatten, parse_duration, parse_options, parse_pairs
from swarmd.ctl.views.condition import cluster_details, get_condition
from swarmd.errors import PermissionDeniedError
from swarmd.rpc.sockets import is_loopback, split_host_port
from swarmd.rpc.updates import update_object
from swarmd.rules.settings import cluster_settings
from swarmd.security import unlock_key as keys

_MAX_PEM_BYTES: Final = 1 << 20


@click.group(cls=AliasedGroup)
def cluster() -> None:
    """Manage cluster settings, join tokens and the unlock key"""


@cluster.command()
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, quiet: bool, output_format: str) -> None:
    """List clusters"""
    clusters = await list_all(control, "cluster")
    rows = [{"ID": item.id, "Name": item.spec.annotations.name} for item in clusters]
    show_list(output_format, {"ID": "ID", "Name": "NAME"}, rows, objects=clusters, quiet=quiet)


@cluster.command(examples="swarmctl cluster inspect --format '{{.ID}}'")
@click.argument("name", metavar="[CLUSTER]", default="default")
@inspect_format_option
@with_control
async def inspect(control: Control, name: str, output_format: str, pretty: bool) -> None:
    """Show the details of a cluster"""
    current = await resolve(control, "cluster", name)
    if pretty or output_format == "pretty":
        stored = (await control.cluster_settings.GetSettings(GetSettingsRequest())).values
        settings = {name.replace("_", " ").capitalize(): stored[name] for name in sorted(stored)}
        condition = cluster_details(await get_condition(control))
        show_details(_details(current) | {"swarmd settings": settings} | condition)
    else:
        show_objects(output_format, [current])


def _details(cluster: api.Cluster) -> dict[str, Any]:
    driver = cluster.spec.task_defaults.log_driver
    return {
        "ID": cluster.id,
        "Name": cluster.spec.annotations.name,
        "Labels": dict(sorted(cluster.spec.annotations.labels.items())),
        "Orchestration settings": {
            "Task history entries": str(cluster.spec.orchestration.task_history_retention_limit)
        },
        "Dispatcher settings": {
            "Dispatcher heartbeat period": _format_duration(
                cluster.spec.dispatcher.heartbeat_period
            )
        },
        "Certificate Authority settings": {
            "Certificate Validity Duration": _format_duration(
                cluster.spec.ca_config.node_cert_expiry
            ),
            "External CAs": [
                f"{enum_name(api.ExternalCA.CAProtocol, ca.protocol)}: {ca.url}"
                for ca in cluster.spec.ca_config.external_cas
            ],
            "Join Tokens": {
                "Worker": cluster.root_ca.join_tokens.worker,
                "Manager": cluster.root_ca.join_tokens.manager,
            },
        },
        "Default Log Driver": {driver.name: dict(driver.options) or "no options"}
        if driver.name
        else None,
    }


def _format_duration(value: Any) -> str:
    return str(durationpy.to_str(value.ToTimedelta()))


def _setting_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add a flag for each entry in the table of cluster settings."""
    for setting in reversed(list(cluster_settings.DEFINITIONS.values())):
        text = setting.help + (f" (default {setting.default})" if setting.default else "")
        command = click.option(setting.flag, metavar=setting.type.metavar, help=text)(command)
    return command


@cluster.command()
@click.argument("name", metavar="[CLUSTER]", default="default")
@click.option(
    "--taskhistory", type=int, help="Number of tasks to keep in the history of each slot or node"
)
@click.option("--certexpiry", help="Lifetime of node certificates (e.g. 2160h)")
@click.option(
    "--external-ca",
    multiple=True,
    help="Certificate signing endpoint: protocol=cfssl,url=URL[,cacert=FILE]",
)
@click.option("--heartbeatperiod", help="Interval between agent heartbeats (e.g. 5s)")
@click.option("--log-driver", help="Default log driver")
@click.option(
    "--log-opt",
    type=PairStrings(),
    multiple=True,
    help="Options for the default log driver (key=value)",
)
@click.option(
    "--rotate-join-token",
    type=click.Choice(("worker", "manager"), case_sensitive=False),
    multiple=True,
    help="Replace the join token for a role, invalidating the old token immediately",
)
@click.option("--rotate-unlock-key", is_flag=True, help="Generate a new unlock key")
@click.option(
    "--autolock/--no-autolock",
    default=None,
    help="Require an unlock key to start a manager (disable with --no-autolock)",
)
@_setting_options
@with_control
async def update(control: Control, name: str, **flags: Any) -> None:
    """Update cluster settings

    Settings that you do not specify keep their current values.
    """
    settings = {key: flags[key] for key in cluster_settings.DEFINITIONS if flags[key] is not None}
    cluster_settings.validate(settings)
    current = await resolve(control, "cluster", name)
    rotated = flags["rotate_join_token"]
    rotation = api.KeyRotation(
        worker_join_token="worker" in rotated,
        manager_join_token="manager" in rotated,
        manager_unlock_key=flags["rotate_unlock_key"],
    )
    request = api.UpdateClusterRequest(spec=current.spec, rotation=rotation)
    _apply_flags(request.spec, flags)
    if settings:
        await control.cluster_settings.UpdateSettings(UpdateSettingsRequest(values=settings))
    response = await update_object(control.call, current, request)
    click.echo(response.cluster.id)
    if rotation.manager_unlock_key or flags["autolock"]:
        await _show_unlock_key(control)


def _apply_flags(spec: api.ClusterSpec, flags: dict[str, Any]) -> None:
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


def parse_external_ca(text: str) -> api.ExternalCA:
    parts = parse_pairs(text.split(","), "--external-ca")
    if parts.pop("protocol", "").lower() != "cfssl" or not parts.get("url"):
        raise click.BadParameter(
            f"{text!r} is not protocol=cfssl,url=URL", param_hint="--external-ca"
        )
    url, path = parts.pop("url"), parts.pop("cacert", None)
    for key in parts:
        warn(f"--external-ca: unknown option {key} is ignored")
    certificate = b"" if path is None else read_pem(Path(path))
    return api.ExternalCA(url=url, options=parts, ca_cert=certificate)


def read_pem(path: Path) -> bytes:
    """Read a certificate or key file."""
    try:
        with path.open("rb") as file:
            return file.read(_MAX_PEM_BYTES)
    except OSError as error:
        raise click.ClickException(f"{path}: {error.strerror}") from error


@cluster.command(examples="swarmctl cluster resume")
@with_control
async def resume(control: Control) -> None:
    """Resume rescheduling after a mass failure

    If many nodes are lost at once, their tasks are not replaced until the nodes return or a
    timeout passes. This command replaces them now.
    """
    from swarmd.api.protos.node_loss_pb2 import ResumeReschedulingRequest  # noqa: PLC0415

    response = await control.node_loss.ResumeRescheduling(ResumeReschedulingRequest())
    click.echo("Rescheduling resumed" if response.was_paused else "Rescheduling is not paused")


@cluster.command(examples="swarmctl cluster join-token worker")
@click.argument("role", type=click.Choice(("worker", "manager")))
@click.option(
    "--rotate", is_flag=True, help="Generate a new token, invalidating the old one immediately"
)
@click.option("-q", "--quiet", is_flag=True, help="Only show the token")
@with_control
async def join_token(control: Control, role: str, rotate: bool, quiet: bool) -> None:
    """Show the command that joins a host as a worker or manager

    A single server without --listen-remote-api opens port 4242 to other hosts, and keeps it open.
    """
    from swarmd.ctl.servers.admission import open_port  # noqa: PLC0415 - deferred for startup time

    (current,) = await list_all(control, "cluster")
    if rotate:
        rotation = api.KeyRotation(**{f"{role}_join_token": True})
        request = api.UpdateClusterRequest(spec=current.spec, rotation=rotation)
        current = (await update_object(control.call, current, request)).cluster
    token = str(getattr(current.root_ca.join_tokens, role))
    if not token:  # the manager has hidden it
        raise PermissionDeniedError("permission denied: join tokens require the admin role")
    await open_port(control)
    if quiet:
        click.echo(token)
        return
    click.echo(join_instructions(role, token, await list_all(control, "node")))


@cluster.command()
@click.argument("name", metavar="[CLUSTER]", default="default")
@with_control
async def unlock_key(control: Control, name: str) -> None:
    """Show the unlock key for the managers"""
    await resolve(control, "cluster", name)
    await _show_unlock_key(control)


async def _show_unlock_key(control: Control) -> None:
    response = await control.ca.GetUnlockKey(api.GetUnlockKeyRequest())
    if not response.unlock_key:
        click.echo("Managers are not auto-locked")
        return
    click.echo(f"Managers are auto-locked. Unlock key: {keys.encode(response.unlock_key)}")


def join_instructions(role: str, token: str, nodes: Iterable[api.Node]) -> str:
    """Return the instructions for joining a host to the cluster in the given role."""
    address = _manager_address(nodes)
    lines = [
        f"To add a {role}, run this on the new host:",
        "",
        f"    swarmd start --join-addr {address} --join-token {token}",
    ]
    if role == "worker":
        lines += ["", "To add a Docker Engine instead, run:", ""]
        lines += [f"    docker swarm join --token {token} {address}"]
    if is_loopback(split_host_port(address)[0]):
        lines += ["", f"{address} is only reachable from this host. To add other hosts, restart"]
        lines += ["this node with --listen-remote-api 0.0.0.0:4242."]
    return "\n".join(lines)


def _manager_address(nodes: Iterable[api.Node]) -> str:
    """Return the address of a manager, preferring the leader."""
    managers = [node.manager_status for node in nodes if node.manager_status.addr]
    managers.sort(key=lambda manager: not manager.leader)
    return managers[0].addr if managers else "MANAGER:4242"
