"""The `swarmctl volume` commands for cluster volumes, which CSI plugins create and mount."""

from collections.abc import Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import NameCache, list_all, resolve
from swarmd.ctl.client.secret_versions import resolve_version
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.commands.volume_spec import (
    DEFAULT_COLUMNS,
    TITLES,
    build_spec,
    new_volume_name,
    volume_details,
    volume_fields,
)
from swarmd.ctl.completion import complete_names, name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, Predicate, apply_filters, filter_option
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import quiet_option, show_details
from swarmd.ctl.values import parse_options, parse_pairs
from swarmd.ctl.views.rows import name_sort_key
from swarmd.rpc.updates import update_object
from swarmd.rules import volumes

_FILTERS: Final[Mapping[str, Predicate]] = {
    **COMMON_FILTERS,
    "driver": lambda volume, name: bool(volume.spec.driver.name == name),
    "group": lambda volume, name: bool(volume.spec.group == name),
}
_AVAILABILITY: Final = click.Choice(tuple(volumes.AVAILABILITIES), case_sensitive=False)


@click.group(cls=AliasedGroup)
def volume() -> None:
    """Manage cluster volumes"""


@volume.command(
    examples="""
    swarmctl volume create --driver ebs --type mount --required-bytes 10G data
    swarmctl volume create --driver nfs --type mount --scope multi --sharing all --group web media
    """
)
@click.argument("name_argument", metavar="[VOLUME]", required=False)
@click.option("--name", help="Volume name (alternative to the VOLUME argument)")
@click.option(
    "-d", "--driver", help="Name of the CSI plugin, as configured with --csi-plugin on the nodes"
)
@click.option("-o", "--opt", multiple=True, help="CSI plugin options (key=value)")
@click.option("--label", multiple=True, help="Labels (key=value)")
@click.option(
    "--group", default="", help="Group of interchangeable volumes, mounted with source=group:NAME"
)
@click.option(
    "--type",
    type=click.Choice(("mount", "block")),
    default="block",
    show_default=True,
    help="Access the volume as a filesystem or as a block device",
)
@click.option(
    "--scope",
    type=click.Choice(tuple(volumes.SCOPES)),
    default="single",
    show_default=True,
    help="Whether one node or multiple nodes can use the volume at a time",
)
@click.option(
    "--sharing",
    type=click.Choice(tuple(volumes.SHARINGS)),
    default="none",
    show_default=True,
    help="How tasks can share the volume",
)
@click.option(
    "--availability",
    type=_AVAILABILITY,
    default="active",
    show_default=True,
    help="Availability for scheduling",
)
@click.option("--required-bytes", default="", help="Minimum volume size (e.g. 10G)")
@click.option("--limit-bytes", default="", help="Maximum volume size (e.g. 20G)")
@click.option("--secret", multiple=True, help="Secrets to pass to the CSI plugin (key=secret)")
@click.option(
    "--topology-required",
    multiple=True,
    help="Topology in which the volume must be accessible (key=value,…)",
)
@click.option(
    "--topology-preferred", multiple=True, help="Preferred topology for the volume (key=value,…)"
)
@with_control
async def create(
    control: Control, name_argument: str | None, name: str | None, **flags: Any
) -> None:
    """Create a cluster volume"""
    volume_name = new_volume_name(name_argument, name, flags["driver"])
    secret_names = parse_pairs(flags["secret"], "--secret")
    secrets = {
        key: (await resolve_version(control, "secret", secret)).id
        for key, secret in secret_names.items()
    }
    request = api.CreateVolumeRequest(spec=build_spec(volume_name, flags, secrets))
    response = await control.api.CreateVolume(request)
    click.echo(response.volume.spec.annotations.name)


@volume.command(examples="swarmctl volume ls --filter group=web --format '{{.Name}}: {{.Status}}'")
@filter_option(_FILTERS)
@click.option(
    "--cluster",
    is_flag=True,
    expose_value=False,
    help="Accepted for Docker compatibility; only cluster volumes are listed",
)
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, output_format: str) -> None:
    """List cluster volumes"""
    selected = apply_filters(await list_all(control, "volume"), filters, _FILTERS)
    selected.sort(key=name_sort_key)
    rows = [volume_fields(volume) for volume in selected]
    if quiet and output_format == "table":
        output_format = "{{.Name}}"  # Docker identifies volumes by name
    show_list(output_format, TITLES, rows, objects=selected, default_columns=DEFAULT_COLUMNS)


@volume.command(examples="swarmctl volume inspect data")
@click.argument("names", metavar="VOLUME...", **name_arguments("volume"))
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], output_format: str, pretty: bool
) -> None:
    """Show the details of cluster volumes"""
    selected = [await resolve(control, "volume", name) for name in names]
    if not pretty and output_format != "pretty":
        show_objects(output_format, selected)
        return
    nodes = await NameCache(control).by_id("node")
    for volume in selected:
        show_details(volume_details(volume, nodes))


@volume.command(examples="swarmctl volume update --availability drain data")
@click.argument("name", metavar="VOLUME", shell_complete=complete_names("volume"))
@click.option(
    "--availability",
    type=_AVAILABILITY,
    help="Availability for scheduling; drain evicts the tasks that use the volume",
)
@click.option("--label-add", multiple=True, help="Add labels (key=value)")
@click.option("--label-rm", multiple=True, help="Remove labels by key")
@with_control
async def update(
    control: Control,
    name: str,
    availability: str | None,
    label_add: tuple[str, ...],
    label_rm: tuple[str, ...],
) -> None:
    """Update the availability or labels of a cluster volume"""
    volume = await resolve(control, "volume", name)
    request = api.UpdateVolumeRequest(spec=volume.spec)
    if availability:
        request.spec.availability = volumes.AVAILABILITIES[availability]
    for key in label_rm:
        if request.spec.annotations.labels.pop(key, None) is None:
            warn(f"volume {name} has no label {key!r}")
    request.spec.annotations.labels.update(parse_options(label_add))
    await update_object(control.call, volume, request)
    click.echo(volume.spec.annotations.name)


@volume.command(examples="swarmctl volume rm data")
@click.argument("names", metavar="VOLUME...", **name_arguments("volume"))
@click.option(
    "-f",
    "--force",
    is_flag=True,
    help="Remove the volume from the cluster without deleting its storage",
)
@with_control
async def remove(control: Control, names: tuple[str, ...], force: bool) -> None:
    """Remove cluster volumes and delete their data"""
    for name in names:
        volume = await resolve(control, "volume", name)
        await control.api.RemoveVolume(api.RemoveVolumeRequest(volume_id=volume.id, force=force))
        click.echo(volume.spec.annotations.name)
