"""The `swarmctl service create`, `update`, `scale` and `rollback` commands."""

import asyncio
from collections.abc import Iterable
from typing import Any

import click
from click.core import ParameterSource

from swarmd import api
from swarmd.api import images, networks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.client.artifacts import resolve_artifact_flags
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.domains import check_domains
from swarmd.ctl.client.image_digests import is_pinning_disabled, pin_images
from swarmd.ctl.client.reconnection import optional
from swarmd.ctl.client.references import (
    add_references,
    change_networks,
    match_secret_variables,
    remove_references,
    require_registry_auth,
    set_network,
)
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.commands.service import host_hints
from swarmd.ctl.commands.service.flags.definitions import (
    create_options,
    update_options,
    wait_options,
)
from swarmd.ctl.commands.service.flags.ports import fall_back_to_host_mode
from swarmd.ctl.commands.service.flags.service_mode import set_replicas
from swarmd.ctl.commands.service.flags.service_spec import check_command, merge, new_spec
from swarmd.ctl.commands.service.releases import roll_back_service, start_canary
from swarmd.ctl.commands.service.waiting import wait_for
from swarmd.ctl.completion import complete_names, name_arguments
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import check_constraints, check_listen_addresses
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.service_changes import Change, of_update
from swarmd.ctl.rollout.urls import show_urls
from swarmd.ctl.stacks import attempts, local_images
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc import rollbacks
from swarmd.rpc.updates import update_object
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.networking import routing_mesh
from swarmd.rules.releases import revisions
from swarmd.rules.runtime import replica_data
from swarmd.rules.scheduling.placement_keys import find_mistakes
from swarmd.rules.settings import cluster_warnings, service_warnings
from swarmd.rules.settings.node_reports import wait_for_reports


@click.command(
    cls=SwarmCommand,
    context_settings={"allow_interspersed_args": False},
    common=("--name", "--replicas", "--user", "--workdir", "--env", "--publish", "--secret"),
    examples="""
    swarmctl service create --name web --replicas 2 host sleep 1000
    swarmctl service create --name db --image postgres:16 --constraint node.labels.disk==ssd
    swarmctl service create --name once --mode replicated-job --replicas 5 host true
    """,
)
@click.argument(
    "positional", metavar="[IMAGE] [COMMAND] [ARG]...", nargs=-1, type=click.UNPROCESSED
)
@create_options
@with_control
async def create(
    control: Control, *, detach: bool, quiet: bool, timeout_seconds: float | None, **flags: Any
) -> int | None:
    """Create a service and wait for its tasks to start

    Use `host` as the image to run COMMAND as a host process instead of in a container.
    """
    spec = new_spec(flags)
    check_command(spec)
    await list_all(control, "cluster")  # fails with Docker's manager, which cannot await the change
    _print_warnings(await host_hints.suggest(control, spec))
    await resolve_references(control, spec, flags)
    if not (flags["no_resolve_image"] or is_pinning_disabled()):
        await pin_images([(spec, None)])
    await resolve_artifact_flags(control, spec, None, flags["env_file"])
    response = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
    click.echo(response.service.id)
    _print_warnings(service_warnings.of_spec(spec))
    _print_warnings(replica_data.scaling_warnings(api.ServiceSpec(), spec))
    with optional():
        await warn_about_placement_and_ports(control, response.service.spec)
    change = Change(service=response.service, kind=Deployment.CREATE)
    status = await wait_for(control, [change], Options(detach, quiet, timeout_seconds), "Created")
    if status == 0 and not detach:
        await show_urls(control, [spec], timeout_seconds, quiet=quiet)
    return status


async def follow_user(control: Control, spec: api.ServiceSpec) -> None:
    """Run a `data_from` job as the user of its service, if that exists."""
    others = [service.spec for service in await list_all(control, "service")]
    if (user := replica_data.followed_user(spec, others)) is not None:
        spec.task.container.user = user


async def resolve_references(
    control: Control, spec: api.ServiceSpec, flags: dict[str, Any]
) -> None:
    """Apply the flags that require a lookup on the manager or in the Docker configuration."""
    if flags.get("network") is not None:
        await set_network(control, spec, flags["network"])
    await change_networks(control, spec, flags.get("network_add", ()), flags.get("network_rm", ()))
    for kind in ("secret", "config"):
        remove_references(spec, kind, flags.get(f"{kind}_rm", ()))
        await add_references(control, spec, kind, flags.get(f"{kind}_add", ()))
    await match_secret_variables(control, spec)
    if flags.get("data_from") and not spec.task.container.user:
        await follow_user(control, spec)
    if any(flags.get(name) for name in ("publish_add", "network_add", "network", "domains")):
        # The manager also needs the reports, to accept the networks of a host process.
        members = await wait_for_reports(lambda: list_all(control, "node"))
        if not routing_mesh.is_available(spec, members):
            _print_warnings(fall_back_to_host_mode(spec, flags.get("publish_add", ())))
        targets = {attachment.target for attachment in spec.task.networks}
        attached = [
            item
            for item in await list_all(control, "network")
            if item.id in targets and networks.spans_nodes(item)
        ]
        _print_warnings(cluster_warnings.of_attachments(spec.task, attached, members))
    if flags.get("with_registry_auth") and images.is_host(spec.task.container.image):
        _print_warnings(["--with-registry-auth is ignored: a host process has no image"])
    elif flags.get("with_registry_auth"):
        auth = await asyncio.to_thread(require_registry_auth, spec.task.container.image)
        spec.task.container.pull_options.registry_auth = auth


def _print_warnings(warnings: Iterable[str]) -> None:
    for warning in warnings:
        warn(printable(warning))


async def warn_about_placement_and_ports(control: Control, spec: api.ServiceSpec) -> None:
    """Warn about placement rules and published ports that the cluster cannot satisfy."""
    placement = spec.task.placement
    mistakes = [message for *_, message in find_mistakes(placement)]
    missing = [
        *await check_constraints(control, placement),
        *await check_listen_addresses(control, spec),
        *await check_domains(control, spec),
    ]
    _print_warnings([*mistakes, *missing])
    ports = [p for p in spec.endpoint.ports if p.publish_mode == api.PortConfig.PublishMode.INGRESS]
    if ports and not await _has_mesh(control):
        numbers = ", ".join(str(port.published_port or port.target_port) for port in ports)
        warn(
            f"port {numbers} is reserved but unreachable, because there is"
            " no routing mesh. Publish it in host mode instead: "
            "--publish published=PORT,target=PORT,mode=host"
        )


async def _has_mesh(control: Control) -> bool:
    """Return whether the ingress network is allocated, or is about to be."""
    if routing_mesh.drivers(await list_all(control, "node")):
        return True
    all_networks = await list_all(control, "network")
    return any(
        networks.is_ingress(network) and networks.spans_nodes(network) for network in all_networks
    )


@click.command(
    cls=attempts.UpdateCommand,
    examples="""
    swarmctl service update --image postgres:17 --update-delay 10s db
    swarmctl service update --env-add LEVEL=debug --constraint-rm node.role==worker web
    swarmctl service update --force web
    """,
)
@click.argument("service_name", metavar="SERVICE", shell_complete=complete_names("service"))
@update_options
@click.option(
    "--canary",
    type=click.IntRange(min=1),
    metavar="COUNT",
    help="Update only this many replicas, and wait for `service promote` or a rollback",
)
@with_control
async def update(
    control: Control,
    service_name: str,
    *,
    canary: int | None,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
    **flags: Any,
) -> int | None:
    """Update a service

    Settings that you do not specify keep their current values. List flags such as --env, --label
    and --constraint replace the whole list; use their -add and -rm variants to edit it.
    """
    service = await resolve(control, "service", service_name)
    if flags["rollback"] and not (canary or _has_other_flags(flags)):
        target, changes = await roll_back_service(control, service)
        done = "Rolled back" if target else ""
    else:
        async with attempts.updating(control, service):
            changes = [
                of_update(service, await _update_if_changed(control, service, flags, canary))
            ]
        done = "Updated" if changes[0].kind else ""
    click.echo(service.id)
    if stopping.is_stopped(service.spec) and flags["replicas"] is None:
        name = service.spec.annotations.name
        click.echo(f"{name} is stopped: the update applies when you start it", err=True)
        return 0
    status = await wait_for(control, changes, Options(detach, quiet, timeout_seconds), done)
    if status == 0 and not detach:
        specs = [change.service.spec for change in changes]
        await show_urls(control, specs, timeout_seconds, quiet=quiet)
    return status


def _has_other_flags(flags: dict[str, Any]) -> bool:
    """Return whether any flag besides --rollback is given, even with a zero or empty value."""
    source = click.get_current_context().get_parameter_source
    return any(source(name) is ParameterSource.COMMANDLINE for name in flags if name != "rollback")


async def _resolve_image(spec: api.ServiceSpec, service: api.Service, *, pins: bool) -> None:
    """Pin the tag to its digest in the registry, or else record its build on this host."""
    if pins and not is_pinning_disabled():
        await pin_images([(spec, service.spec)])
    name = spec.annotations.name
    found = await asyncio.to_thread(local_images.find_builds, {name: spec}, {name: service})
    if name in found and found[name].is_rebuilt:
        spec.task.force_update += 1
    local_images.apply(spec, service.spec, found.get(name))


async def _update_if_changed(
    control: Control, service: api.Service, flags: dict[str, Any], canary: int | None
) -> api.Service:
    """Apply the flags, and return the resulting service.

    Repeating an update succeeds, so scripts can be rerun. Removing an entry that does not exist is
    an error if nothing else changes, and a warning otherwise.
    """
    name = service.spec.annotations.name
    base, result = service.spec, service
    if flags["rollback"]:
        target = await rollbacks.find_target(control.releases, service)
        base = target.spec if target.is_previous else revisions.restored_spec(target.spec, service)
    if stopping.is_stopped(service.spec):
        base = stopping.stopped(base)
    spec = await _apply_flags(control, base, flags)
    if flags["image"]:
        await _resolve_image(spec, service, pins=not flags["no_resolve_image"])
    await resolve_artifact_flags(control, spec, base, flags.get("env_file", ()))
    unmatched = ", ".join(await _unmatched_removals(control, base, flags))
    if spec != service.spec or canary:
        check_command(spec)
        if canary:
            result = await start_canary(control, service, spec, canary)
        else:
            result = await _update(control, service, spec)
        if unmatched:
            warn(f"nothing in {name} matches {unmatched}")
    elif unmatched:
        raise SwarmError(f"nothing in {name} matches {unmatched}")
    else:
        hint = "; use --force to restart it" if flags["image"] else ""
        click.echo(f"{name} is already up to date: nothing changed{hint}", err=True)
    _print_warnings(service_warnings.of_spec(spec))
    stack = spec.annotations.labels.get(labels.STACK)
    if stack and not revisions.is_same(spec, service.spec):
        note = f"Note: the next deployment of {stack} undoes this, unless you also change its file"
        click.echo(printable(note), err=True)
    return result


async def _apply_flags(
    control: Control, base: api.ServiceSpec, flags: dict[str, Any]
) -> api.ServiceSpec:
    """Return the changed spec. A stopped service stays stopped, unless --replicas is given."""
    spec = stopping.started(base)
    merge(spec, flags)
    await resolve_references(control, spec, flags)
    stays_stopped = stopping.is_stopped(base) and flags["replicas"] is None
    return stopping.stopped(spec) if stays_stopped else spec


async def _unmatched_removals(
    control: Control, base: api.ServiceSpec, flags: dict[str, Any]
) -> list[str]:
    """Return the removal flags, such as `--label-rm KEY`, that match nothing in the spec."""
    no_flags = {name: () if isinstance(value, tuple) else None for name, value in flags.items()}
    baseline = await _apply_flags(control, base, no_flags)
    return [
        f"--{name.replace('_', '-')} {value if isinstance(value, str) else ','.join(value)}"
        for name, values in flags.items()
        if name.endswith("_rm")
        for value in values
        if await _apply_flags(control, base, {**no_flags, name: (value,)}) == baseline
    ]


async def _update(control: Control, service: api.Service, spec: api.ServiceSpec) -> api.Service:
    request = api.UpdateServiceRequest(spec=spec)
    updated: api.Service = (await update_object(control.call, service, request)).service
    _print_warnings(replica_data.change_warnings(service.spec, spec))
    new, old = (
        (version.endpoint, version.task.placement, version.annotations.labels.get(labels.LISTEN))
        for version in (spec, service.spec)
    )
    if new != old:
        with optional():
            await warn_about_placement_and_ports(control, updated.spec)
    return updated


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service rollback web
    swarmctl service rollback --to 3 web
    """,
)
@click.argument("service_name", metavar="SERVICE", shell_complete=complete_names("service"))
@click.option(
    "--to",
    "revision",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="Restore this revision from `service history`, keeping the current number of replicas",
)
@wait_options
@with_control
async def rollback(
    control: Control,
    service_name: str,
    *,
    revision: int | None,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int | None:
    """Roll back a service to the last revision that did not fail"""
    service = await resolve(control, "service", service_name)
    target, changes = await roll_back_service(control, service, revision)
    click.echo(service.id)
    done = "Rolled back" if target else ""
    return await wait_for(control, changes, Options(detach, quiet, timeout_seconds), done)


@click.command(cls=SwarmCommand, examples="swarmctl service scale web=3 worker=5")
@click.argument("assignments", metavar="SERVICE=REPLICAS...", **name_arguments("service", "="))
@wait_options
@with_control
async def scale(
    control: Control,
    assignments: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Set the number of replicas of services"""
    if len(assignments) == 2 and "=" not in assignments[0] and assignments[1].isdecimal():  # noqa: PLR2004
        raise click.UsageError(f"expected SERVICE=REPLICAS: write {'='.join(assignments)}")
    counts = dict(map(_parse_assignment, assignments))
    changes = []
    failed = 0
    for name, count in counts.items():
        try:
            service = await resolve(control, "service", name)
            change = of_update(service, await _scale(control, service, count))
        except SwarmError as error:
            click.echo(f"Error: {name}: {await control.describe_error(error)}", err=True)
            failed = 1
        else:
            click.echo(f"{name} scaled to {count}")
            change.kind = Deployment.SCALE
            changes.append(change)
    return await wait_for(control, changes, Options(detach, quiet, timeout_seconds)) or failed


def _parse_assignment(text: str) -> tuple[str, int]:
    name, _, count = text.partition("=")
    if not name or not count.isdecimal():
        raise click.BadParameter(f"{text!r} is not SERVICE=REPLICAS", param_hint="SERVICE=REPLICAS")
    return name, int(count)


async def _scale(control: Control, service: api.Service, count: int) -> api.Service:
    mode = service.spec.WhichOneof("mode")
    if mode not in ("replicated", "replicated_job"):
        raise FailedPreconditionError(
            "scale can only be used with replicated or replicated-job mode"
        )
    spec = stopping.started(service.spec)
    set_replicas(spec, count)
    if stopping.is_stopped(service.spec) and runs.is_scheduled(service):
        spec = stopping.stopped(spec)  # the count applies to its runs, and does not start any
    return await _update(control, service, spec)
