"""Services that a breaker holds: how their lists say so, and `service resume`."""

import time
from collections.abc import Iterable

import click

from swarmd import api
from swarmd.api.protos.governor_pb2 import (
    Breaker,
    ListBreakersRequest,
    ListBreakersResponse,
    ResumeServiceRequest,
)
from swarmd.api.words import counted
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.waiting import get_dependency_waits
from swarmd.rpc.lists import get_status_name


async def list_breakers(control: Control, service_ids: Iterable[str]) -> list[Breaker]:
    """The open breakers; managers of SwarmKit have none."""
    ids = list(service_ids)
    if not ids:
        return []
    try:
        request = ListBreakersRequest(service_ids=ids)
        reply: ListBreakersResponse = await control.governor.ListBreakers(request)
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            return []
        raise
    return list(reply.breakers)


async def get_suspensions(control: Control, service_ids: Iterable[str]) -> dict[str, str]:
    """By service, what to tell of its breaker; those that none holds are left out."""
    return describe_breakers(await list_breakers(control, service_ids), time.time())


def describe_breakers(found: Iterable[Breaker], now: float) -> dict[str, str]:
    """What to tell of each, by the service's id."""
    from swarmd.api import breakers  # noqa: PLC0415  few services are held

    return {one.id: breakers.describe(one, now) for one in found if breakers.is_open(one)}


async def report_blocked_services(control: Control, services: Iterable[api.Service]) -> None:
    """A line for each of these that is held or waits for another; to stderr, below a table."""
    found = list(services)
    names = {one.id: one.spec.annotations.name for one in found}
    for service_id, sentence in (await get_dependency_waits(control, found)).items():
        click.echo(printable(f"{names[service_id]} {sentence}"), err=True)
    for service_id, sentence in (await get_suspensions(control, names)).items():
        name = names[service_id]
        hint = f"`swarmctl service resume {name}` starts it now"
        click.echo(printable(f"{name} is {sentence}; {hint}"), err=True)


@click.command(
    cls=SwarmCommand,
    short_help="Start now what a breaker or a back-off holds",
    examples="swarmctl service resume web",
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@with_control
async def resume(control: Control, names: tuple[str, ...]) -> None:
    """Start now what waits after failures

    The tasks of a service that fails everywhere in the same way are held, and started late where
    one slot fails again and again. An update lets them go too.
    """
    for name in names:
        found = await resolve(control, "service", name)
        request = ResumeServiceRequest(service_id=found.id)
        reply = await control.governor.ResumeService(request)
        count = f"{counted(reply.started, 'task')} started"
        click.echo(f"{found.spec.annotations.name}: {'let go, ' if reply.was_held else ''}{count}")
