"""The `swarmctl role` and `swarmctl whoami` commands."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import click

from swarmd.api.protos.access_pb2 import (
    CreateGrantsRequest,
    GetIdentityRequest,
    Grant,
    ListGrantsRequest,
    RemoveGrantsRequest,
)
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import AliasedGroup, SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import list_format_option, render_template, show_list
from swarmd.ctl.output.render import echo_untrusted, quiet_option, show_details, to_json
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.values import parse_nano_cpus
from swarmd.rules import grants as rules
from swarmd.rules.sizes import read_size

_ROLES: Final = ("viewer", "operator", "deployer", "admin")
_COLUMNS: Final = {
    "ID": "ID",
    "User": "USER",
    "Group": "GROUP",
    "Role": "ROLE",
    "Stack": "STACK",
    "RunAs": "RUN AS",
    "Ports": "PORTS",
    "Limits": "LIMITS",
    "PrivateNetwork": "PRIVATE NETWORK",
    "HostPorts": "HOST PORTS",
    "ReadOnlyPaths": "READ-ONLY PATHS",
    "WritablePaths": "WRITABLE PATHS",
    "Networks": "NETWORKS",
    "Secrets": "SECRETS",
    "Configs": "CONFIGS",
    "MaxMemory": "MAX MEMORY",
    "MaxCPU": "MAX CPU",
    "MaxReplicas": "MAX REPLICAS",
}
_DEFAULT_COLUMNS: Final = ("User", "Group", "Role", "Stack", "RunAs", "Ports")
_PORT_RANGE: Final = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?", re.ASCII)
_MAX_PORT: Final = 65535


@click.group(cls=AliasedGroup)
def role() -> None:
    """Manage the roles of Unix users and groups

    A role applies to the user or group of that name on every manager. Root and the members of the
    control group are always admins.
    """


def _subject_options(command: Callable[..., Any]) -> Callable[..., Any]:
    command = click.option("-g", "--group", default="", help="Name of a Unix group")(command)
    return click.option("-u", "--user", default="", help="Name of a Unix user")(command)


def _check_stacks(_: click.Context, __: click.Parameter, names: tuple[str, ...]) -> tuple[str, ...]:
    """Reject an empty name, such as an unset variable, which would select the whole cluster."""
    if "" in names:
        raise click.BadParameter("the name is empty: name a stack, or omit the option")
    return tuple(dict.fromkeys(names))


_stack_option: Final = partial(
    click.option, "--stack", "stacks", metavar="STACK", multiple=True, callback=_check_stacks
)
_ports_option: Final = partial(
    click.option,
    metavar="PORT[-PORT]",
    multiple=True,
    callback=lambda _ctx, _param, texts: [_parse_ports(text) for text in texts],
)
_paths_option: Final = partial(
    click.option,
    metavar="PATH",
    multiple=True,
    callback=lambda _ctx, _param, texts: [text.rstrip("/") or text for text in texts],
)
_names_option: Final = partial(click.option, metavar="NAME", multiple=True)


def _parse_cap(_: click.Context, option: click.Parameter, text: str | None) -> int:
    """Reject 0, which could mean either nothing or no limit."""
    if text is None:
        return 0
    try:
        is_cpu = option.name == "max_nano_cpus"
        amount = parse_nano_cpus(text, "--max-cpu") if is_cpu else read_size(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is {error}") from error
    if amount <= 0:
        raise click.BadParameter("must be greater than 0: omit the option to set no cap")
    return amount


@role.command(
    examples="""
    swarmctl role grant viewer --group developers
    swarmctl role grant operator --user anna --stack shop --stack blog
    swarmctl role grant deployer --user ci --stack shop --run-as shop
    swarmctl role grant deployer --user ci --stack 'pr-*' --run-as preview --max-replicas 20
    """
)
@click.argument("name", metavar="ROLE", type=click.Choice(_ROLES))
@_subject_options
@_stack_option(
    help="Limit the role to this stack, or to a prefix such as pr-* (default: the whole cluster)"
)
@click.option(
    "--run-as", metavar="USER", multiple=True, help="Unix user as which a deployer may run tasks"
)
@_ports_option("--port", "ports", help="Ports that a deployer may publish")
@click.option(
    "--private-network/--no-private-network",
    default=None,
    help="Require a private network for a deployer's tasks (the default), or allow the node's",
)
@_ports_option(
    "--host-port", "host_ports", help="Ports of the node that a private network may reach"
)
@_paths_option("--read-only-path", "read_only_paths", help="Path that a deployer's tasks may read")
@_paths_option(
    "--writable-path", "writable_paths", help="Path that a deployer's tasks may write to"
)
@_names_option("--network", "networks", help="Network outside the stack that a deployer may use")
@_names_option("--secret", "secrets", help="Secret outside the stack that a deployer may use")
@_names_option("--config", "configs", help="Config outside the stack that a deployer may use")
@_names_option(
    "--domain", "domains", help="Domain that a deployer may use; *.NAME covers all names below NAME"
)
@click.option(
    "--max-memory",
    "max_memory_bytes",
    metavar="SIZE",
    callback=_parse_cap,
    help="Maximum and default memory limit of each task (e.g. 512m)",
)
@click.option(
    "--max-cpu",
    "max_nano_cpus",
    metavar="CPUS",
    callback=_parse_cap,
    help="Maximum and default CPU limit of each task (e.g. 0.5)",
)
@click.option(
    "--max-replicas",
    type=click.IntRange(1, 2**32),
    metavar="NUMBER",
    help="Maximum replicas of all services in the stack, or in all stacks with the prefix",
)
@with_control
async def grant(
    control: Control,
    *,
    name: str,
    user: str,
    group: str,
    stacks: tuple[str, ...],
    run_as: tuple[str, ...],
    ports: list[Grant.PortRange],
    private_network: bool | None,
    **limit_values: Any,
) -> None:
    """Grant a role to a user or group

    The grant replaces the previous one for the same user or group and stack. Each role includes
    the ones before it:

    \b
    viewer    List objects, and read logs and statistics
    operator  Restart, stop, start, scale, signal and roll back services
    deployer  Deploy and exec, in a sandbox and as the users in --run-as
    admin     Everything, which is equivalent to root on every node
    """
    _check_subject(user, group)
    level = Grant.Role.Value(name.upper())
    grants = [
        Grant(user=user, group=group, role=level, stack=stack, run_as=run_as, ports=ports)
        for stack in stacks or ("",)
    ]
    if private_network is None:
        private_network = level == Grant.DEPLOYER
    limits = Grant.Limits(private_network=private_network, **limit_values)
    if flags := rules.format_limits(limits):
        if level != Grant.DEPLOYER:
            raise click.UsageError(f"{flags.split()[0]} applies only to the deployer role")
        if not run_as:
            raise click.UsageError("a deployer needs --run-as, the Unix user of its tasks")
        for item in grants:
            rules.set_limits(item, limits)
    response = await control.access.CreateGrants(CreateGrantsRequest(grants=grants))
    _report("Granted", "to", response)


@role.command(examples="swarmctl role ls --format '{{.User}}{{.Group}}: {{.Role}}'")
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, quiet: bool, output_format: str) -> None:
    """List granted roles"""
    response = await control.access.ListGrants(ListGrantsRequest())
    grants = sorted(response.grants, key=lambda item: (item.group, item.user, item.stack))
    has_limits = any(item.HasField("limits") for item in grants)
    show_list(
        output_format,
        _COLUMNS,
        [_fields(item) for item in grants],
        objects=grants,
        default_columns=(*_DEFAULT_COLUMNS, "Limits") if has_limits else _DEFAULT_COLUMNS,
        quiet=quiet,
    )
    _warn(response)


@role.command(
    examples="""
    swarmctl role revoke --user anna --stack blog
    swarmctl role revoke --group developers
    """
)
@_subject_options
@_stack_option(help="Revoke only the role for this stack (default: all roles)")
@with_control
async def revoke(control: Control, user: str, group: str, stacks: tuple[str, ...]) -> None:
    """Revoke the roles of a user or group

    Open streams, such as logs and exec sessions, end. Deployed services keep running.
    """
    _check_subject(user, group)
    request = RemoveGrantsRequest(user=user, group=group, stacks=stacks)
    _report("Revoked", "from", await control.access.RemoveGrants(request))


@click.command(cls=SwarmCommand, examples="swarmctl whoami --format '{{.User}}'")
@click.option(
    "--format",
    "output_format",
    metavar="FORMAT",
    default="pretty",
    help="Output format: pretty, json or a Go template (e.g. '{{.User}}')",
)
@with_control
async def whoami(control: Control, output_format: str) -> None:
    """Show your user and roles on the manager"""
    identity = await control.access.GetIdentity(GetIdentityRequest())
    fields = {"User": identity.user, "Manager": identity.manager}
    if output_format in ("", "pretty"):
        roles = ["admin (access to the control socket)"] if identity.has_control_socket else []
        roles += [_describe(item) + _describe_details(item) for item in identity.grants]
        show_details(fields | {"Roles": "; ".join(roles)})
        return
    grants = [Grant(role=Grant.ADMIN)] if identity.has_control_socket else []
    document = fields | {"Roles": [_fields(item) for item in (*grants, *identity.grants)]}
    is_json = output_format == "json"
    echo_untrusted(to_json(document) if is_json else render_template(output_format, document))


def _check_subject(user: str, group: str) -> None:
    if bool(user) == bool(group):
        raise click.UsageError("specify either --user or --group")


def _parse_ports(text: str) -> Grant.PortRange:
    if match := _PORT_RANGE.fullmatch(text):
        first, last = int(match[1]), int(match[2] or match[1])
        if 0 < first <= last <= _MAX_PORT:
            return Grant.PortRange(first=first, last=last)
    raise click.BadParameter(
        f"{text!r} is not a port from 1 to {_MAX_PORT}, or a range such as 8080-8089"
    )


def _fields(item: Grant) -> dict[str, str]:
    limits = item.limits
    return {
        "ID": item.id,
        "User": item.user,
        "Group": item.group,
        "Role": Grant.Role.Name(rules.role_of(item)).lower(),
        "Stack": item.stack or "*",
        "RunAs": ",".join(item.run_as),
        "Ports": rules.format_ports(item.ports),
        "Limits": rules.format_limits(limits),
        "PrivateNetwork": str(limits.private_network).lower(),
        "HostPorts": rules.format_ports(limits.host_ports),
        "ReadOnlyPaths": ",".join(limits.read_only_paths),
        "WritablePaths": ",".join(limits.writable_paths),
        "Networks": ",".join(limits.networks),
        "Secrets": ",".join(limits.secrets),
        "Configs": ",".join(limits.configs),
        "Domains": ",".join(limits.domains),
        "MaxMemory": rules.format_memory(size) if (size := limits.max_memory_bytes) else "",
        "MaxCPU": rules.format_cpu(limits.max_nano_cpus) if limits.max_nano_cpus else "",
        "MaxReplicas": str(limits.max_replicas or ""),
    }


def _describe(item: Grant) -> str:
    scope = f"stack {item.stack}" if item.stack else "the cluster"
    return f"{_fields(item)['Role']} of {scope}"


def _describe_details(item: Grant) -> str:
    fields = _fields(item)
    details = {"group": item.group, "run as": fields["RunAs"], "ports": fields["Ports"]}
    details["with"] = fields["Limits"]
    text = ", ".join(f"{name} {value}" for name, value in details.items() if value)
    return f" ({text})" if text else ""


def _report(verb: str, preposition: str, response: Any) -> None:
    for item in response.grants:
        subject = f"user {item.user}" if item.user else f"group {item.group}"
        echo_untrusted(f"{verb} {_describe(item)} {preposition} {subject}")
    _warn(response)


def _warn(response: Any) -> None:
    for warning in response.warnings:
        warn(printable_text(warning))
