"""Fetch and print the states of services."""

import time
from collections.abc import Iterable

from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.ctl.client.connection import Control
from swarmd.ctl.output.render import echo_wrapped
from swarmd.rpc.states import read_states
from swarmd.rules.display.words import counted


async def get_states(
    control: Control, service_ids: Iterable[str], max_replicas: int = 0
) -> list[ServiceState]:
    """Fetch the states of the services that still exist, sorted by name."""
    request = ListStatesRequest(service_ids=set(service_ids) - {""}, max_replicas=max_replicas)
    if not request.service_ids:
        return []
    states = await read_states(control.channel, request)
    return sorted(states, key=lambda state: state.name)


async def get_state(control: Control, service_id: str, max_replicas: int = 0) -> ServiceState:
    """Fetch one state, which is empty if the service has been removed."""
    return next(iter(await get_states(control, [service_id], max_replicas)), ServiceState())


def describe(state: ServiceState) -> str:
    """Return text such as "failing: failed 3 times: ...; next start in 8 s"."""
    text = ": ".join(filter(None, (state.state, state.reason)))
    if (seconds := state.next_start_at - time.time()) > 1:
        text += f"; next start in {seconds:.0f} s, or run `swarmctl service resume {state.name}`"
    return text


def describe_release(state: ServiceState) -> str:
    """Return text such as "revision 3, but revision 2 on 1 replica"."""
    others = (
        f"{name} on {counted(count, 'replica')}"
        for name, count in sorted(state.other_releases.items())
    )
    text = f"revision {state.revision}" if state.revision else "its current spec"
    if state.other_releases:
        text += f", but {', '.join(others)}"
        text += state.dependency_wait and f": the update {state.dependency_wait}"
    return text


def print_notes(states: Iterable[ServiceState]) -> None:
    """Print each problem, and each release that is not its service's, below a table."""
    for state in states:
        if state.has_problem:
            echo_wrapped(f"{state.name} is {describe(state)}", err=True)
        if state.other_releases:
            echo_wrapped(f"{state.name} has {describe_release(state)}", err=True)
