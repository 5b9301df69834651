"""The `swarmctl service resume` command, and circuit breaker status for other commands."""

import time
from collections.abc import Iterable

import click

from swarmd import api
from swarmd.api.display.words import counted
from swarmd.api.protos.governor_pb2 import (
    Breaker,
    ListBreakersRequest,
    ListBreakersResponse,
    ResumeServiceRequest,
)
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.waiting import get_dependency_waits
from swarmd.rpc.lists import get_status_name


async def list_breakers(control: Control, service_ids: Iterable[str]) -> list[Breaker]:
    """Fetch the open circuit breakers. SwarmKit managers do not have any."""
    ids = list(service_ids)
    if not ids:
        return []
    try:
        request = ListBreakersRequest(service_ids=ids)
        response: ListBreakersResponse = await control.governor.ListBreakers(request)
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            return []
        raise
    return list(response.breakers)


async def get_suspensions(control: Control, service_ids: Iterable[str]) -> dict[str, str]:
    """Fetch a status message for each service with an open circuit breaker, by service ID."""
    return describe_breakers(await list_breakers(control, service_ids), time.time())


def describe_breakers(states: Iterable[Breaker], now: float) -> dict[str, str]:
    """Describe each open circuit breaker, by service ID."""
    from swarmd.api.lifecycle import breakers  # noqa: PLC0415 - deferred for startup time

    return {
        breaker.id: breakers.describe(breaker, now)
        for breaker in states
        if breakers.is_open(breaker)
    }


async def report_blocked_services(control: Control, services: Iterable[api.Service]) -> None:
    """Print a line to stderr for each service blocked by a circuit breaker or a dependency."""
    selected = list(services)
    names = {service.id: service.spec.annotations.name for service in selected}
    for service_id, reason in (await get_dependency_waits(control, selected)).items():
        click.echo(printable(f"{names[service_id]} {reason}"), err=True)
    for service_id, reason in (await get_suspensions(control, names)).items():
        name = names[service_id]
        hint = f"`swarmctl service resume {name}` starts it now"
        click.echo(printable(f"{name} is {reason}; {hint}"), err=True)


@click.command(
    cls=SwarmCommand,
    examples="swarmctl service resume web",
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@with_control
async def resume(control: Control, names: tuple[str, ...]) -> None:
    """Start tasks delayed by a circuit breaker or backoff

    The circuit breaker suspends restarts if a service's tasks fail in the same way on every node.
    Backoff delays restarts if a single slot fails repeatedly. Updating the service also resets
    both.
    """
    for name in names:
        service = await resolve(control, "service", name)
        request = ResumeServiceRequest(service_id=service.id)
        response = await control.governor.ResumeService(request)
        count = f"{counted(response.started, 'task')} started"
        click.echo(
            f"{service.spec.annotations.name}: {'resumed, ' if response.was_held else ''}{count}"
        )
