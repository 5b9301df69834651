"""The `swarmctl node check` command, which tests overlay connectivity between all nodes.

A probe task on each node resolves its peers on a temporary network and connects to them. If a peer
resolves but does not respond, VXLAN traffic on port 4789 is probably blocked. If it does not
resolve, service discovery is failing: Docker Engines use gossip on port 7946, and swarmd nodes
receive records from the managers.

Docker Engines and swarmd nodes have separate overlay networks, so each group is tested separately.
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
_RETRY_SECONDS: Final = 0.5
_MIN_ROUNDS: Final = 3  # DNS records take a few seconds to propagate
_UNRESOLVED_HINTS: Final = {
    OVERLAY: "DNS lookup failed. Is port 7946 open for TCP and UDP?",
    NODES: "DNS lookup failed. Is the source node connected to a manager?",
}
_SCRIPT: Final = rf"""
mkdir -p /tmp/w; echo here >/tmp/w/index.html; httpd -p {_PORT} -h /tmp/w
responds() {{ printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 "$1" {_PORT} | grep -q here; }}
while :; do
  for peer in $(nslookup "tasks.$0" 127.0.0.11 | sed -n 's/^Address.*: *//p'); do
    case $peer in 127.*) continue ;; esac
    if responds "$peer"; then echo "reached $peer"; else echo "resolved $peer"; fi
  done
  echo round; sleep 1
done
"""


@dataclass(slots=True)
class ProbeResult:
    """The peer addresses that one probe task has resolved and reached so far."""

    rounds: int = 0
    resolved: set[str] = field(default_factory=set)
    reached: set[str] = field(default_factory=set)

    def record(self, line: str) -> None:
        event, _, address = line.partition(" ")
        if event == "round":
            self.rounds += 1
        elif event in ("resolved", "reached"):
            self.resolved.add(address)
            if event == "reached":
                self.reached.add(address)


def describe_failures(
    results: Mapping[str, ProbeResult],
    addresses: Mapping[str, str],
    names: Mapping[str, str],
    unresolved_hint: str = _UNRESOLVED_HINTS[OVERLAY],
) -> list[str]:
    """Describe each failed connection between two nodes. All mappings are keyed by node ID."""
    failures = []
    for source, result in results.items():
        for target, address in addresses.items():
            route = f"{names[source]} → {names[target]}"
            if target == source or address in result.reached:
                continue
            if address in result.resolved:
                failures.append(f"{route}: no traffic. Is UDP port 4789 open between them?")
            else:
                failures.append(f"{route}: {unresolved_hint}")
    return failures


@click.command(cls=SwarmCommand, examples="swarmctl node check --image busybox")
@click.option(
    "--image",
    default="busybox",
    show_default=True,
    help="Probe image, which must provide sh, nslookup, nc and httpd",
)
@click.option(
    *("--timeout", "timeout_seconds"),
    default=60.0,
    show_default=True,
    help="Maximum time to wait for connectivity, in seconds",
)
@with_control
async def check(control: Control, image: str, timeout_seconds: float) -> int:
    """Test overlay network connectivity between nodes"""
    ready = [node for node in await list_all(control, "node") if is_ready(node)]
    by_driver = {
        driver: nodes
        for driver in (OVERLAY, NODES)
        if len(nodes := [node for node in ready if _can_run_probe(node, driver)]) > 1
    }
    if not by_driver:
        click.echo("nothing to check: no two nodes can run containers on the same overlay network")
    failures = [
        await _check_nodes(control, image, timeout_seconds, *group) for group in by_driver.items()
    ]
    return any(failures)


def _can_run_probe(node: api.Node, driver: str) -> bool:
    """Return whether the node can run containers on networks with this driver.

    Only swarmd nodes advertise an Engine plugin. Docker Engine nodes can always run containers.
    """
    engines = {plugin.name for plugin in node.description.engine.plugins if plugin.type == "Engine"}
    return driver in overlay_drivers(node) and (driver == OVERLAY or "docker" in engines)


async def _check_nodes(
    control: Control, image: str, timeout_seconds: float, driver: str, nodes: Sequence[api.Node]
) -> bool:
    """Test nodes that share a driver, print the results, and return whether any test failed."""
    names = {node.id: printable(display_name(node)) for node in nodes}
    async with _probe_service(control, image, driver) as service_id:
        results = await _collect_results(control, service_id, names, timeout_seconds)
        addresses = _task_addresses(await list_tasks(control, service_ids=[service_id]))
    silent = [names[node] for node in names if node not in addresses or not results[node].rounds]
    reported = {node: result for node, result in results.items() if result.rounds}
    failures = describe_failures(reported, addresses, names, _UNRESOLVED_HINTS[driver])
    failures += [f"{node}: the probe did not start or produced no output" for node in silent]
    for line in failures or [f"all {len(names)} nodes can reach each other"]:
        click.echo(line)
    return bool(failures)


def _task_addresses(probes: Iterable[api.Task]) -> dict[str, str]:
    """Return the overlay address of each running probe, by node ID."""
    return {
        task.node_id: str(ipaddress.ip_interface(attachment.addresses[0]).ip)
        for task in probes
        if tasks.is_running(task)
        for attachment in task.networks
        if attachment.addresses
    }


@contextlib.asynccontextmanager
async def _probe_service(control: Control, image: str, driver: str) -> AsyncIterator[str]:
    """Run a global probe service on a temporary network, and remove both on exit."""
    name = f"swarmd-check-{secrets.token_hex(4)}"
    network = api.NetworkSpec(driver_config=api.Driver(name=OVERLAY))
    network.annotations.name = name
    if driver == NODES:
        network.driver_config.options[CARRIER] = "nodes"
    created = await control.api.CreateNetwork(api.CreateNetworkRequest(spec=network))
    try:
        spec = api.ServiceSpec(
            endpoint=api.EndpointSpec(mode=api.EndpointSpec.ResolutionMode.DNSRR)
        )
        spec.annotations.name = name
        getattr(spec, "global").SetInParent()
        spec.task.container.image = image
        spec.task.container.command.extend(["sh", "-c", _SCRIPT, name])
        spec.task.container.stop_grace_period.FromSeconds(1)
        spec.task.networks.add(target=created.network.id)
        response = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
        try:
            yield response.service.id
        finally:
            request = api.RemoveServiceRequest(service_id=response.service.id)
            await control.api.RemoveService(request)
    finally:
        await _remove_network(control, created.network.id)


async def _remove_network(control: Control, network_id: str) -> None:
    """Remove the network, retrying while tasks are still attached."""
    for _ in range(60):
        try:
            await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=network_id))
        except aio.AioRpcError:
            await asyncio.sleep(_RETRY_SECONDS)
        else:
            return
    click.echo(f"Warning: cleanup failed; run swarmctl network rm {network_id}", err=True)


async def _collect_results(
    control: Control, service_id: str, nodes: Mapping[str, str], timeout_seconds: float
) -> dict[str, ProbeResult]:
    """Read the probes' logs until all nodes are connected or the timeout expires."""
    results = {node: ProbeResult() for node in nodes}
    selector = api.LogSelector(service_ids=[service_id])
    options = api.LogSubscriptionOptions(follow=True)
    stream = control.logs.SubscribeLogs(
        api.SubscribeLogsRequest(selector=selector, options=options)
    )
    with contextlib.suppress(TimeoutError):
        async with time_limit(timeout_seconds):
            async for response in stream:
                for message in response.messages:
                    if message.context.node_id in results:
                        results[message.context.node_id].record(message.data.decode().strip())
                if _all_connected(list(results.values())):
                    break
    stream.cancel()
    return results


def _all_connected(results: Sequence[ProbeResult]) -> bool:
    return all(
        result.rounds >= _MIN_ROUNDS and len(result.reached) == len(results) for result in results
    )
