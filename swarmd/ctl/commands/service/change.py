"""swarmctl service create, update, scale and rollback."""

import asyncio
from collections.abc import Iterable
from typing import Any

import click
from click.core import ParameterSource

from swarmd import api
from swarmd.api import images, labels, networks, routing_mesh, service_warnings
from swarmd.api.placement_keys import find_mistakes
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.image_digests import is_pinning_disabled, pin_images
from swarmd.ctl.client.references import (
    add_references,
    change_networks,
    remove_references,
    require_registry_auth,
    set_network,
)
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import (
    create_options,
    update_options,
    wait_options,
)
from swarmd.ctl.commands.service.flags.ports import fall_back_to_host_mode
from swarmd.ctl.commands.service.flags.service_mode import set_replicas as set_scale
from swarmd.ctl.commands.service.flags.service_spec import check_command, merge, new_spec
from swarmd.ctl.completion import complete_names, name_arguments
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import check_constraints, check_listen_addresses
from swarmd.ctl.rollout.converge import converge
from swarmd.errors import FailedPreconditionError, SwarmError


@click.command(
    cls=SwarmCommand,
    context_settings={"allow_interspersed_args": False},
    examples="""
    swarmctl service create --name web --replicas 2 host sleep 1000
    swarmctl service create --name db --image postgres:16 --constraint node.labels.disk==ssd
    swarmctl service create --name once --mode replicated-job --replicas 5 host true
    """,
)
@click.argument("words", metavar="[IMAGE] [COMMAND] [ARG]...", nargs=-1, type=click.UNPROCESSED)
@create_options
@with_control
async def create(
    control: Control, *, detach: bool, quiet: bool, most_seconds: float | None, **flags: Any
) -> int:
    """Create a service, and wait until its tasks run"""
    spec = new_spec(flags)
    check_command(spec)
    await _refer(control, spec, flags)
    if not (flags["no_resolve_image"] or is_pinning_disabled()):
        await pin_images([(spec, None)])
    reply = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
    click.echo(reply.service.id)
    _print_warnings(service_warnings.of_spec(spec))
    await _warn(control, reply.service.spec)
    return 0 if detach else await converge(control, [reply.service.id], most_seconds, quiet=quiet)


async def _refer(control: Control, spec: api.ServiceSpec, flags: dict[str, Any]) -> None:
    """What has to be asked of the manager, or of a file."""
    if flags.get("network") is not None:
        await set_network(control, spec, flags["network"])
    await change_networks(control, spec, flags["network_add"], flags.get("network_rm", ()))
    for kind in ("secret", "config"):
        remove_references(spec, kind, flags.get(f"{kind}_rm", ()))
        await add_references(control, spec, kind, flags[f"{kind}_add"])
    if flags["publish_add"] and not routing_mesh.is_available(
        spec, await list_all(control, "node")
    ):
        _print_warnings(fall_back_to_host_mode(spec, flags["publish_add"]))
    if flags["with_registry_auth"] and images.is_host(spec.task.container.image):
        _print_warnings(["--with-registry-auth is ignored: a host process has no image"])
    elif flags["with_registry_auth"]:
        auth = await asyncio.to_thread(require_registry_auth, spec.task.container.image)
        spec.task.container.pull_options.registry_auth = auth


def _print_warnings(warnings: Iterable[str]) -> None:
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)


async def _warn(control: Control, spec: api.ServiceSpec) -> None:
    """Say what was asked for and is not there, and what is."""
    placement = spec.task.placement
    never = [doubt for *_, doubt in find_mistakes(placement)]
    missing = [
        *await check_constraints(control, placement),
        *await check_listen_addresses(control, spec),
    ]
    _print_warnings([*never, *missing])
    ports = [p for p in spec.endpoint.ports if p.publish_mode == api.PortConfig.PublishMode.INGRESS]
    if ports and not await _has_mesh(control):
        numbers = ", ".join(str(port.published_port or port.target_port) for port in ports)
        click.echo(
            f"Warning: port {numbers} is reserved in the cluster, and nothing listens on it: there"
            " is no routing mesh. Publish it on the nodes of the tasks: "
            "--publish published=PORT,target=PORT,mode=host",
            err=True,
        )


async def _has_mesh(control: Control) -> bool:
    """Ingress has its subnet, as a node carries it."""
    found = await list_all(control, "network")
    return any(networks.is_ingress(one) and networks.spans_nodes(one) for one in found)


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service update --image postgres:17 --update-delay 10s db
    swarmctl service update --env-add LEVEL=debug --constraint-rm node.role==worker web
    swarmctl service update --force web
    """,
)
@click.argument("service_name", metavar="SERVICE", shell_complete=complete_names("service"))
@update_options
@with_control
async def update(
    control: Control,
    service_name: str,
    *,
    detach: bool,
    quiet: bool,
    most_seconds: float | None,
    **flags: Any,
) -> int:
    """Update a service: only what a flag names is changed"""
    found = await resolve(control, "service", service_name)
    if flags["rollback"] and not _names_more(flags):
        await _roll_back(control, found)
    else:
        await _update_where_changed(control, found, flags)
    click.echo(found.id)
    if detach:
        return 0
    back = bool(flags["rollback"])
    return await converge(control, [found.id], most_seconds, quiet=quiet, is_rollback=back)


def _names_more(flags: dict[str, Any]) -> bool:
    """Return whether any flag besides --rollback is given, even with a zero or empty value."""
    source = click.get_current_context().get_parameter_source
    return any(source(name) is ParameterSource.COMMANDLINE for name in flags if name != "rollback")


async def _update_where_changed(
    control: Control, found: api.Service, flags: dict[str, Any]
) -> None:
    """A script may ask for the same again; only what is to go and is not there is a mistake."""
    name = found.spec.annotations.name
    before = _previous(found) if flags["rollback"] else found.spec
    spec = await _with(control, before, flags)
    if flags["image"] and not (flags["no_resolve_image"] or is_pinning_disabled()):
        await pin_images([(spec, found.spec)])
    absent = ", ".join(await _absent(control, before, flags))
    if spec != found.spec:
        check_command(spec)
        await _update(control, found, spec)
        if absent:
            click.echo(f"Warning: {name} had nothing for {absent} to take out", err=True)
    elif absent:
        raise SwarmError(f"{name} has nothing for {absent} to take out")
    else:
        hint = "; --force starts its tasks anew" if flags["image"] else ""
        click.echo(f"{name} is already as asked: nothing changed{hint}", err=True)
    _print_warnings(service_warnings.of_spec(spec))


async def _with(
    control: Control, before: api.ServiceSpec, flags: dict[str, Any]
) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.CopyFrom(before)
    merge(spec, flags)
    await _refer(control, spec, flags)
    return spec


async def _absent(control: Control, before: api.ServiceSpec, flags: dict[str, Any]) -> list[str]:
    """Flags that take something out and, each alone, would change nothing: `--label-rm nope`."""
    nothing = {name: () if isinstance(value, tuple) else None for name, value in flags.items()}
    same = await _with(control, before, nothing)
    return [
        f"--{name.replace('_', '-')} {one if isinstance(one, str) else ','.join(one)}"
        for name, values in flags.items()
        if name.endswith("_rm")
        for one in values
        if await _with(control, before, {**nothing, name: (one,)}) == same
    ]


def _previous(found: api.Service) -> api.ServiceSpec:
    if not found.HasField("previous_spec"):
        name = found.spec.annotations.name
        raise FailedPreconditionError(f"service {name} has no previous spec to go back to")
    return found.previous_spec


async def _update(control: Control, found: api.Service, spec: api.ServiceSpec) -> None:
    reply = await update_service(control, found, api.UpdateServiceRequest(spec=spec))
    new, old = (
        (each.endpoint, each.task.placement, each.annotations.labels.get(labels.LISTEN))
        for each in (spec, found.spec)
    )
    if new != old:
        await _warn(control, reply.service.spec)


async def _roll_back(control: Control, found: api.Service) -> None:
    _previous(found)
    back = api.UpdateServiceRequest.Rollback.PREVIOUS
    await update_service(control, found, api.UpdateServiceRequest(spec=found.spec, rollback=back))


@click.command(cls=SwarmCommand, examples="swarmctl service restart web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@wait_options
@with_control
async def restart(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    most_seconds: float | None,
) -> int:
    """Replace the tasks of services, a few at a time, as their update settings say"""
    restarted = []
    for name in names:
        found = await resolve(control, "service", name)
        spec = api.ServiceSpec()
        spec.CopyFrom(found.spec)
        spec.task.force_update += 1
        await _update(control, found, spec)
        restarted.append(found.id)
        click.echo(found.id)
    return 0 if detach else await converge(control, restarted, most_seconds, quiet=quiet)


@click.command(cls=SwarmCommand, examples="swarmctl service rollback web")
@click.argument("service_name", metavar="SERVICE", shell_complete=complete_names("service"))
@wait_options
@with_control
async def rollback(
    control: Control, service_name: str, *, detach: bool, quiet: bool, most_seconds: float | None
) -> int:
    """Go back to a service's spec before its last update"""
    found = await resolve(control, "service", service_name)
    await _roll_back(control, found)
    click.echo(found.id)
    if detach:
        return 0
    return await converge(control, [found.id], most_seconds, quiet=quiet, is_rollback=True)


@click.command(cls=SwarmCommand, examples="swarmctl service scale web=3 worker=5")
@click.argument("wanted", metavar="SERVICE=REPLICAS...", **name_arguments("service", "="))
@wait_options
@with_control
async def scale(
    control: Control,
    wanted: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    most_seconds: float | None,
) -> int:
    """Change how many replicas services have"""
    if len(wanted) == 2 and "=" not in wanted[0] and wanted[1].isdecimal():  # noqa: PLR2004
        raise click.UsageError(f"write {'='.join(wanted)}")
    counts = dict(map(_count, wanted))
    scaled: dict[str, str] = {}
    failed = 0
    for name, count in counts.items():
        try:
            scaled[await _scale(control, name, count)] = name
        except SwarmError as error:
            click.echo(f"Error: {name}: {error}", err=True)
            failed = 1
        else:
            click.echo(f"{name} scaled to {count}")
    if scaled and not detach:
        return await converge(control, scaled, most_seconds, quiet=quiet) or failed
    return failed


def _count(text: str) -> tuple[str, int]:
    name, _, count = text.partition("=")
    if not name or not count.isdecimal():
        raise click.BadParameter(f"{text!r} is not SERVICE=REPLICAS", param_hint="SERVICE=REPLICAS")
    return name, int(count)


async def _scale(control: Control, name: str, count: int) -> str:
    found = await resolve(control, "service", name)
    mode = found.spec.WhichOneof("mode")
    if mode not in ("replicated", "replicated_job"):
        raise FailedPreconditionError(
            "scale can only be used with replicated or replicated-job mode"
        )
    spec = api.ServiceSpec()
    spec.CopyFrom(found.spec)
    set_scale(spec, count)
    await _update(control, found, spec)
    return str(found.id)
