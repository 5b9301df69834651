"""The `swarmctl secret` and `swarmctl config` commands, which share one implementation."""

import sys
from collections.abc import Callable
from typing import Any, BinaryIO

import click

from swarmd import api
from swarmd.ctl.client import secret_versions
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters, filter_option
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import format_age, quiet_option, show_details
from swarmd.ctl.values import PairStrings, flatten, parse_options
from swarmd.ctl.views.rows import (
    SECRET_DEFAULT_COLUMNS,
    SECRET_TITLES,
    name_sort_key,
    secret_fields,
)
from swarmd.rules.releases.payloads import SIZE_LIMITS, size_error


def _build_group(kind: str) -> click.Group:  # noqa: C901 - defines four commands
    """Build the command group for secrets or configs."""
    type_name = kind.capitalize()

    update = LazyCommand(
        "swarmd.ctl.commands.secret_update",
        f"Create a new version of a {kind} and update its services",
        attribute=f"update_{kind}",
    )

    @click.group(
        name=kind, cls=AliasedGroup, help=f"Manage {kind}s", lazy_commands={"update": update}
    )
    def group() -> None: ...

    @group.command(
        help=f"Create a {kind} from a file or standard input",
        examples=f"""
        printf "some data" | swarmctl {kind} create my_{kind} -
        swarmctl {kind} create --label env=dev my_{kind} ./{kind}.json
        """,
    )
    @click.argument("name")
    @click.argument("source", metavar="[FILE|-]", type=click.File("rb"), required=False)
    @click.option(
        "-f",
        "--file",
        "file",
        type=click.File("rb"),
        help="File to read (alternative to the FILE argument)",
    )
    @click.option("-l", "--label", type=PairStrings(), multiple=True, help="Labels (key=value)")
    @click.option("--template-driver", help="Template engine that expands the data (golang)")
    @_driver_option(kind)
    @with_control
    async def create(
        control: Control,
        *,
        name: str,
        source: BinaryIO | None,
        file: BinaryIO | None,
        label: tuple[tuple[str, ...], ...],
        template_driver: str | None,
        driver: str | None = None,
    ) -> None:
        if source and file:
            raise click.UsageError("--file conflicts with the FILE argument")
        if driver and (source or file):
            raise click.UsageError(
                "--driver conflicts with a file: the driver supplies the data. Only Docker's"
                " managers support drivers, so omit --driver"
            )
        data = b"" if driver else read_data(kind, source or file or sys.stdin.buffer)
        await secret_versions.check_no_later_version(control, kind, name)
        spec = getattr(api, f"{type_name}Spec")(data=data)
        spec.annotations.name = name
        spec.annotations.labels.update(parse_options(flatten(label)))
        if driver:
            spec.driver.name = driver
        if template_driver:
            spec.templating.name = template_driver
        request = getattr(api, f"Create{type_name}Request")(spec=spec)
        response = await getattr(control.api, f"Create{type_name}")(request)
        click.echo(getattr(response, kind).id)

    @group.command(
        help=f"List {kind}s",
        examples=f"swarmctl {kind} ls --filter label=project --format '{{{{.ID}}}}: {{{{.Name}}}}'",
    )
    @filter_option(COMMON_FILTERS)
    @quiet_option
    @list_format_option
    @with_control
    async def ls(
        control: Control, filters: tuple[str, ...], quiet: bool, output_format: str
    ) -> None:
        objects = apply_filters(await list_all(control, kind), filters, COMMON_FILTERS)
        objects.sort(key=name_sort_key)
        rows = [secret_fields(obj) for obj in objects]
        show_list(
            output_format,
            SECRET_TITLES,
            rows,
            objects=objects,
            default_columns=SECRET_DEFAULT_COLUMNS,
            quiet=quiet,
        )

    @group.command(
        help=f"Show the details of {kind}s",
        examples=f"swarmctl {kind} inspect --format '{{{{.CreatedAt}}}}' my_{kind}",
    )
    @click.argument("names", metavar=f"{kind.upper()}...", **name_arguments(kind))
    @inspect_format_option
    @with_control
    async def inspect(
        control: Control, names: tuple[str, ...], output_format: str, pretty: bool
    ) -> None:
        objects = [await secret_versions.resolve_version(control, kind, name) for name in names]
        if not pretty and output_format != "pretty":
            show_objects(output_format, objects)
            return
        for obj in objects:
            show_details(_details(obj))

    @group.command(help=f"Remove {kind}s", examples=f"swarmctl {kind} rm my_{kind}")
    @click.argument("names", metavar=f"{kind.upper()}...", **name_arguments(kind))
    @with_control
    async def remove(control: Control, names: tuple[str, ...]) -> None:
        for name in names:
            obj = await resolve(control, kind, name)
            request = getattr(api, f"Remove{type_name}Request")(**{f"{kind}_id": obj.id})
            await getattr(control.api, f"Remove{type_name}")(request)
            click.echo(obj.id)

    return group


def read_data(kind: str, stream: BinaryIO) -> bytes:
    """Read the data, stopping at the size limit so that a huge file is rejected immediately."""
    data = stream.read(SIZE_LIMITS[kind])
    if reason := size_error(kind, len(data)):
        source = "standard input" if stream.name == "<stdin>" else stream.name
        raise click.ClickException(f"{source}: {reason}")
    return data


def _driver_option(kind: str) -> Callable[[Any], Any]:
    """Return a decorator that adds --driver for secrets. Configs do not support drivers."""

    def add(command: Any) -> Any:
        if kind == "config":
            return command
        return click.option(
            "-d",
            "--driver",
            help="External driver that provides the value (not supported by swarmd's managers)",
        )(command)

    return add


def _details(obj: Any) -> dict[str, Any]:
    return {
        "ID": obj.id,
        "Name": obj.spec.annotations.name,
        "Labels": dict(sorted(obj.spec.annotations.labels.items())),
        "Created": format_age(obj.meta.created_at),
        "Driver": obj.spec.driver.name if isinstance(obj, api.Secret) else "",
    }


secret = _build_group("secret")
config = _build_group("config")
