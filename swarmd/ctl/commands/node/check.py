"""swarmctl node check: do containers on every two nodes reach each other?

One task on each node, on a network made for it, looks its fellows up and calls them. Whoever knows
another and gets no answer lacks port 4789. Docker Engines that do not know another lack what
travels on port 7946; our own nodes hear of each other from the managers.

The two kinds of nodes carry networks of their own, so each is asked by itself.
"""

import asyncio
import contextlib
import ipaddress
import secrets
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import click
from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.networks import CARRIER, NODES, OVERLAY, overlay_drivers
from swarmd.api.nodes import is_ready
from swarmd.clock import time_limit
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks
from swarmd.ctl.output.table import printable

_PORT: Final = 4791
_LOOK_SECONDS: Final = 0.5
_ROUNDS: Final = 3  # that a task says the same before it counts: names travel for some seconds
_UNKNOWN: Final = {
    OVERLAY: "not known there. Is port 7946 open, TCP and UDP?",
    NODES: "not known there. Has the first a session with a manager?",
}
_SCRIPT: Final = rf"""
mkdir -p /tmp/w; echo here >/tmp/w/index.html; httpd -p {_PORT} -h /tmp/w
answers() {{ printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 "$1" {_PORT} | grep -q here; }}
while :; do
  for one in $(nslookup "tasks.$0" 127.0.0.11 | sed -n 's/^Address.*: *//p'); do
    case $one in 127.*) continue ;; esac
    if answers "$one"; then echo "reached $one"; else echo "knows $one"; fi
  done
  echo round; sleep 1
done
"""


@dataclass(slots=True)
class ProbeResult:
    """What one task found out, round by round."""

    rounds: int = 0
    resolved: set[str] = field(default_factory=set)
    reached: set[str] = field(default_factory=set)

    def record(self, line: str) -> None:
        word, _, address = line.partition(" ")
        if word == "round":
            self.rounds += 1
        elif word in ("knows", "reached"):
            self.resolved.add(address)
            if word == "reached":
                self.reached.add(address)


def describe_failures(
    found: Mapping[str, ProbeResult],
    addresses: Mapping[str, str],
    names: Mapping[str, str],
    unknown: str = _UNKNOWN[OVERLAY],
) -> list[str]:
    """A sentence for each way on which nothing comes through; all three are by node (pure)."""
    told = []
    for here, heard in found.items():
        for there, address in addresses.items():
            way = f"{names[here]} → {names[there]}"
            if there == here or address in heard.reached:
                continue
            if address in heard.resolved:
                told.append(f"{way}: no traffic. Is UDP port 4789 open between them?")
            else:
                told.append(f"{way}: {unknown}")
    return told


@click.command(cls=SwarmCommand, examples="swarmctl node check --image busybox")
@click.option("--image", default="busybox", show_default=True, help="With sh, nslookup, nc, httpd")
@click.option(
    *("--timeout", "seconds"),
    default=60.0,
    show_default=True,
    help="Seconds to wait until all reach each other",
)
@with_control
async def check(control: Control, image: str, seconds: float) -> int:
    """Check that containers on all nodes reach each other"""
    ready = [one for one in await list_all(control, "node") if is_ready(one)]
    by_carrier = {
        driver: there
        for driver in (OVERLAY, NODES)
        if len(there := [one for one in ready if _has_containers(one, driver)]) > 1
    }
    if not by_carrier:
        click.echo("there are no two nodes whose containers could reach each other")
    told = [await _check(control, image, seconds, *each) for each in by_carrier.items()]
    return any(told)


def _has_containers(node: api.Node, driver: str) -> bool:
    """Those on networks that it carries with others of its kind; stock engines name no engine."""
    engines = {one.name for one in node.description.engine.plugins if one.type == "Engine"}
    return driver in overlay_drivers(node) and (driver == OVERLAY or "docker" in engines)


async def _check(
    control: Control, image: str, seconds: float, driver: str, there: Sequence[api.Node]
) -> bool:
    """Among nodes of one kind; whether anything is wrong, which is told."""
    names = {one.id: printable(display_name(one)) for one in there}
    async with _service(control, image, driver) as service_id:
        found = await _listen(control, service_id, names, seconds)
        addresses = _addresses(await list_tasks(control, service_ids=[service_id]))
    silent = [names[one] for one in names if one not in addresses or not found[one].rounds]
    heard = {node: one for node, one in found.items() if one.rounds}
    told = describe_failures(heard, addresses, names, _UNKNOWN[driver])
    told += [f"{one}: its container did not start, or said nothing" for one in silent]
    for line in told or [f"all {len(names)} reach each other"]:
        click.echo(line)
    return bool(told)


def _addresses(found: Iterable[api.Task]) -> dict[str, str]:
    """By node, where its task is on the network."""
    return {
        one.node_id: str(ipaddress.ip_interface(attached.addresses[0]).ip)
        for one in found
        if tasks.is_running(one)
        for attached in one.networks
        if attached.addresses
    }


@contextlib.asynccontextmanager
async def _service(control: Control, image: str, driver: str) -> AsyncIterator[str]:
    """A task on each node, on a network of their own; both are gone afterwards."""
    name = f"swarmd-check-{secrets.token_hex(4)}"
    network = api.NetworkSpec(driver_config=api.Driver(name=OVERLAY))
    network.annotations.name = name
    if driver == NODES:
        network.driver_config.options[CARRIER] = "nodes"
    made = await control.api.CreateNetwork(api.CreateNetworkRequest(spec=network))
    try:
        spec = api.ServiceSpec(
            endpoint=api.EndpointSpec(mode=api.EndpointSpec.ResolutionMode.DNSRR)
        )
        spec.annotations.name = name
        getattr(spec, "global").SetInParent()
        spec.task.container.image = image
        spec.task.container.command.extend(["sh", "-c", _SCRIPT, name])
        spec.task.container.stop_grace_period.FromSeconds(1)
        spec.task.networks.add(target=made.network.id)
        reply = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
        try:
            yield reply.service.id
        finally:
            gone = api.RemoveServiceRequest(service_id=reply.service.id)
            await control.api.RemoveService(gone)
    finally:
        await _remove(control, made.network.id)


async def _remove(control: Control, network_id: str) -> None:
    """As soon as its last task has left it."""
    for _ in range(60):
        try:
            await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=network_id))
        except aio.AioRpcError:
            await asyncio.sleep(_LOOK_SECONDS)
        else:
            return
    click.echo(f"Warning: network {network_id} is left: swarmctl network rm {network_id}", err=True)


async def _listen(
    control: Control, service_id: str, nodes: Mapping[str, str], seconds: float
) -> dict[str, ProbeResult]:
    """What each has to say, until all reach all, or none says anything new."""
    found = {one: ProbeResult() for one in nodes}
    selector = api.LogSelector(service_ids=[service_id])
    options = api.LogSubscriptionOptions(follow=True)
    stream = control.logs.SubscribeLogs(
        api.SubscribeLogsRequest(selector=selector, options=options)
    )
    with contextlib.suppress(TimeoutError):
        async with time_limit(seconds):
            async for reply in stream:
                for message in reply.messages:
                    if message.context.node_id in found:
                        found[message.context.node_id].record(message.data.decode().strip())
                if _is_settled(list(found.values())):
                    break
    stream.cancel()
    return found


def _is_settled(several: Sequence[ProbeResult]) -> bool:
    return all(one.rounds >= _ROUNDS and len(one.reached) == len(several) for one in several)
