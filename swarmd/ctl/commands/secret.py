"""swarmctl secret and swarmctl config: data that tasks may read, alike in all but the limits."""

import sys
from collections.abc import Callable
from typing import Any, BinaryIO

import click

from swarmd import api
from swarmd.api.payloads import TOO_MANY_BYTES, size_fault
from swarmd.ctl.click_extensions import AliasedGroup
from swarmd.ctl.client import secret_versions
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.completion import complete_names, name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters, filter_option
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import format_age, quiet_option, show_details
from swarmd.ctl.output.rows import (
    SECRET_DEFAULT_COLUMNS,
    SECRET_TITLES,
    name_sort_key,
    secret_fields,
)
from swarmd.ctl.values import PairStrings, flatten, parse_options


def _group(kind: str) -> click.Group:  # noqa: C901 - five commands, said once
    """The commands of one kind: create, update, ls, inspect, remove."""
    title = kind.capitalize()

    @click.group(name=kind, cls=AliasedGroup, help=f"{title} management")
    def group() -> None: ...

    @group.command(
        help=f"Create a {kind} from a file, or from standard input",
        examples=f"""
        printf "a secret" | swarmctl {kind} create my_{kind} -
        swarmctl {kind} create --label env=dev my_{kind} ./{kind}.json
        """,
    )
    @click.argument("name")
    @click.argument("source", metavar="[FILE|-]", type=click.File("rb"), required=False)
    @click.option(
        "-f", "--file", "file", type=click.File("rb"), help="File with the data, instead of FILE"
    )
    @click.option("-l", "--label", type=PairStrings(), multiple=True, help="Labels (key=value)")
    @click.option("--template-driver", help="What fills in templates in it: golang")
    @_extra_options(kind)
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
            raise click.UsageError("--driver conflicts with a file: the driver supplies the data")
        data = b"" if driver else _read(kind, source or file or sys.stdin.buffer)
        spec = getattr(api, f"{title}Spec")(data=data)
        spec.annotations.name = name
        spec.annotations.labels.update(parse_options(flatten(label)))
        if driver:
            spec.driver.name = driver
        if template_driver:
            spec.templating.name = template_driver
        request = getattr(api, f"Create{title}Request")(spec=spec)
        reply = await getattr(control.api, f"Create{title}")(request)
        click.echo(getattr(reply, kind).id)

    @group.command(
        help=f"Give a {kind} other data: a new version, which its services read from then on",
        examples=f"swarmctl {kind} update my_{kind} ./{kind}.json",
    )
    @click.argument("name", shell_complete=complete_names(kind))
    @click.argument("source", metavar="[FILE|-]", type=click.File("rb"), required=False)
    @with_control
    async def update(control: Control, name: str, source: BinaryIO | None) -> None:
        last = await secret_versions.find_latest(control, kind, await resolve(control, kind, name))
        if kind == "secret" and last.spec.driver.name:
            raise click.ClickException(
                f"cannot update {name}: its data comes from the driver {last.spec.driver.name}"
            )
        spec = type(last.spec)()
        spec.CopyFrom(last.spec)
        spec.data = _read(kind, source or sys.stdin.buffer)
        made = await secret_versions.create_next(control, kind, spec, last)
        click.echo(made.id)
        moved = await secret_versions.update_services(control, kind, made)
        told = f"{made.spec.annotations.name} is read by {', '.join(moved) or 'no service yet'}"
        click.echo(told, err=True)

    @group.command(
        help=f"List {kind}s",
        examples=f"swarmctl {kind} ls --filter label=project --format '{{{{.ID}}}}: {{{{.Name}}}}'",
    )
    @filter_option(COMMON_FILTERS)
    @quiet_option
    @list_format_option
    @with_control
    async def ls(control: Control, filters: tuple[str, ...], quiet: bool, form: str) -> None:
        found = apply_filters(await list_all(control, kind), filters, COMMON_FILTERS)
        found.sort(key=name_sort_key)
        rows = [secret_fields(one) for one in found]
        show_list(
            form,
            SECRET_TITLES,
            rows,
            objects=found,
            default_columns=SECRET_DEFAULT_COLUMNS,
            quiet=quiet,
        )

    @group.command(
        help=f"Inspect {kind}s",
        examples=f"swarmctl {kind} inspect --format '{{{{.CreatedAt}}}}' my_{kind}",
    )
    @click.argument("names", metavar=f"{kind.upper()}...", **name_arguments(kind))
    @inspect_format_option
    @with_control
    async def inspect(control: Control, names: tuple[str, ...], form: str, pretty: bool) -> None:
        found = [await resolve(control, kind, name) for name in names]
        if not pretty and form != "pretty":
            show_objects(form, found)
            return
        for one in found:
            show_details(_page(one))

    @group.command(help=f"Remove {kind}s", examples=f"swarmctl {kind} rm my_{kind}")
    @click.argument("names", metavar=f"{kind.upper()}...", **name_arguments(kind))
    @with_control
    async def remove(control: Control, names: tuple[str, ...]) -> None:
        for name in names:
            found = await resolve(control, kind, name)
            request = getattr(api, f"Remove{title}Request")(**{f"{kind}_id": found.id})
            await getattr(control.api, f"Remove{title}")(request)
            click.echo(found.id)

    return group


def _read(kind: str, opened: BinaryIO) -> bytes:
    """All of it, but never more than one may hold: a disk's image is refused at once."""
    data = opened.read(TOO_MANY_BYTES[kind])
    if fault := size_fault(kind, len(data)):
        source = "standard input" if opened.name == "<stdin>" else opened.name
        raise click.ClickException(f"{source}: {fault}")
    return data


def _extra_options(kind: str) -> Callable[[Any], Any]:
    """A secret may lie elsewhere, a config may not."""

    def add(command: Any) -> Any:
        if kind == "config":
            return command
        return click.option("-d", "--driver", help="Driver that knows the secret")(command)

    return add


def _page(one: Any) -> dict[str, Any]:
    return {
        "ID": one.id,
        "Name": one.spec.annotations.name,
        "Labels": dict(sorted(one.spec.annotations.labels.items())),
        "Created": format_age(one.meta.created_at),
        "Driver": one.spec.driver.name if isinstance(one, api.Secret) else "",
    }


secret = _group("secret")
config = _group("config")
