"""The `swarmctl node check` command, which tests overlay connectivity between all nodes.

A probe task on each node resolves its peers on a temporary network and connects to them. If a peer
does not even answer ARP, VXLAN traffic is blocked. If it does not resolve, service discovery is
failing: Docker Engines use gossip on port 7946, and swarmd nodes run a DNS server on port 25353.
The probe is a container if the node can run one, and a host process otherwise.

Docker Engines and swarmd nodes have separate overlay networks, so each group is tested separately.
"""

import asyncio
import contextlib
import ipaddress
import secrets
import signal
import threading
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import click
from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.networks import CARRIER, NODES, OVERLAY, overlay_drivers, shown_driver
from swarmd.api.nodes import is_ready, why_unavailable
from swarmd.common.concurrency import OwnedTasks, time_limit, wait_any
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import Timeout
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.render import warn_wrapped
from swarmd.ctl.output.table import printable
from swarmd.ctl.servers import node_addresses
from swarmd.rules.scheduling import node_problems

_IMAGE: Final = "busybox"
_TIMEOUT_SECONDS: Final = 60.0
_PORT: Final = 4791
_RETRY_SECONDS: Final = 0.5
_REPORT_SECONDS: Final = 5.0
_MIN_ROUNDS: Final = 3  # DNS records take a few seconds to propagate
_UNRESOLVED_HINTS: Final = {
    OVERLAY: "DNS lookup failed. Is port 7946 open for TCP and UDP?",
    NODES: "DNS lookup failed. Does the source node accept TCP and UDP port 25353 from its sw*"
    " interfaces, and is it connected to a manager?",
}
_SCRIPT: Final = rf"""
mkdir -p /tmp/w; echo here >/tmp/w/index.html; httpd -p {_PORT} -h /tmp/w
resolve() {{ for name; do nslookup "tasks.$name" 127.0.0.11; done; }}
responds() {{ printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 "$1" {_PORT} | grep -q here; }}
while :; do
  for peer in $(resolve "$@" | sed -n 's/^Address.*: *//p'); do
    case $peer in 127.*) continue ;; esac
    if responds "$peer"; then echo "reached $peer"; else echo "resolved $peer"; fi
    if grep -q "^$peer .* 0x2 " /proc/net/arp; then echo "linked $peer"; fi
  done
  echo round; sleep 1
done
"""
_HOST_SCRIPT: Final = rf"""
import contextlib, socket, sys, threading, time
server = socket.socket()
server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
server.bind(("", {_PORT}))
server.listen()
def serve():
    while True:
        with contextlib.suppress(OSError), server.accept()[0] as client:
            client.settimeout(2)
            client.recv(100)
            client.sendall(b"here\n")
threading.Thread(target=serve, daemon=True).start()
while True:
    peers = []
    for name in sys.argv[1:]:
        with contextlib.suppress(OSError):
            peers += socket.gethostbyname_ex("tasks." + name)[2]
    for peer in peers:
        print("resolved " + peer, flush=True)
        with contextlib.suppress(OSError), socket.create_connection((peer, {_PORT}), 2):
            print("reached " + peer, flush=True)
        with open("/proc/net/arp") as neighbours:
            if [peer, "0x1", "0x2"] in (line.split()[:3] for line in neighbours):
                print("linked " + peer, flush=True)
    print("round", flush=True)
    time.sleep(1)
"""


@dataclass(slots=True)
class ProbeResult:
    """The peer addresses that one probe task has resolved and reached so far."""

    rounds: int = 0
    resolved: set[str] = field(default_factory=set)
    reached: set[str] = field(default_factory=set)
    linked: set[str] = field(default_factory=set)
    """The peers that answered ARP, which proves that VXLAN works between swarmd nodes."""

    def record(self, line: str) -> None:
        event, _, address = line.partition(" ")
        if event == "round":
            self.rounds += 1
        elif event == "linked":
            self.linked.add(address)
        elif event in ("resolved", "reached"):
            self.resolved.add(address)
            if event == "reached":
                self.reached.add(address)


def describe_failures(
    results: Mapping[str, ProbeResult],
    addresses: Mapping[str, str],
    names: Mapping[str, str],
    driver: str = OVERLAY,
    port: int = DEFAULT_DATA_PATH_PORT,
) -> list[str]:
    """Describe each failed connection between two nodes. All mappings are keyed by node ID."""
    failures = []
    for source, result in results.items():
        for target, address in addresses.items():
            route = f"{names[source]} → {names[target]}"
            if target == source or address in result.reached:
                continue
            if driver == NODES and address in result.linked:
                failures.append(
                    f"{route}: UDP port {port} is open, but connections are blocked. Does the"
                    f" firewall of {names[target]} accept input and forwarding from sw* interfaces?"
                )
            elif address in result.resolved:
                failures.append(f"{route}: no traffic. Is UDP port {port} open between them?")
            else:
                failures.append(f"{route}: {_UNRESOLVED_HINTS[driver]}")
    return failures


def describe_silent_probe(probes: Iterable[api.Task], node_id: str) -> str:
    """Explain why a node's probe has no result."""
    attempts = sorted((task for task in probes if task.node_id == node_id), key=tasks.created)
    if any(map(tasks.is_running, attempts)):
        return "the probe started but produced no output in time: use a longer --timeout"
    if errors := [task.status.err for task in attempts if task.status.err]:
        return f"the probe failed: {printable(errors[-1])}"
    state = tasks.state_name(attempts[-1].status.state).lower() if attempts else "not scheduled"
    return f"the probe did not start in time ({state}): use a longer --timeout"


def describe_delay(probes: Iterable[api.Task], node: api.Node) -> str:
    """Explain why a node's probe is not running yet."""
    attempts = sorted((task for task in probes if task.node_id == node.id), key=tasks.created)
    errors = [task.status.err for task in attempts if task.status.err]
    reasons = [*errors[-1:], *node_problems.summaries(node)]
    if state := why_unavailable(node):
        reasons.append(f"the node is {state}")
    detail = f": {'; '.join(reasons)}" if reasons else " yet"
    return printable(f"{display_name(node)}: the probe is not running{detail}")


@click.command(cls=SwarmCommand, examples="swarmctl node check --image busybox")
@click.option(
    "--image",
    default=_IMAGE,
    show_default=True,
    help="Probe image, which must provide sh, nslookup, nc and httpd. Nodes without Docker"
    " Engine use python3 instead",
)
@click.option(
    *("--timeout", "timeout_seconds"),
    type=Timeout(),
    default=_TIMEOUT_SECONDS,
    show_default=True,
    help="Maximum time to wait for connectivity, such as 90 (seconds) or 5m",
)
@with_control
async def check(control: Control, image: str, timeout_seconds: float) -> int:
    """Test overlay network connectivity between nodes

    The command reports why a node's probe does not start. It removes its services and network when
    it ends, also after Ctrl+C, SIGTERM or SIGHUP.
    """
    ready = [node for node in await list_all(control, "node") if is_ready(node)]
    return await check_connectivity(control, ready, image, timeout_seconds)


async def check_connectivity(
    control: Control,
    ready: Sequence[api.Node],
    image: str = "",
    timeout_seconds: float = _TIMEOUT_SECONDS,
) -> int:
    """Test these nodes, print the results, and return an exit status.

    Without an image, the probes are host processes where possible, which need no registry.
    """
    by_driver = {
        driver: nodes
        for driver in (OVERLAY, NODES)
        if len(nodes := [node for node in ready if driver in overlay_drivers(node)]) > 1
    }
    if not by_driver:
        click.echo("nothing to check: no two nodes support the same overlay networks")
    has_failed = False
    with _catch_termination() as terminated:
        for driver, nodes in by_driver.items():
            async with (
                _probe_services(control, image, driver, nodes) as service_ids,
                OwnedTasks() as owned,
            ):
                work = owned.start(
                    _check_nodes(control, service_ids, timeout_seconds, driver, nodes)
                )
                _ = owned.start(_report_delays(control, service_ids, nodes))
                await wait_any((work, terminated))
            if terminated.done():
                return 128 + terminated.result()
            has_failed |= work.result()
    await _warn_about_public_traffic(control)
    return has_failed


async def _warn_about_public_traffic(control: Control) -> None:
    members = list(filter(is_ready, await list_all(control, "node")))
    overlays = [
        item for item in await list_all(control, "network") if shown_driver(item) == OVERLAY
    ]
    warning, fixes = node_addresses.describe_exposure(members, overlays)
    if warning:
        warn_wrapped(warning)
    for fix in fixes:
        click.echo(printable(f"  Fix: {fix}"), err=True)  # unwrapped, for pasting


@contextlib.contextmanager
def _catch_termination() -> Iterator[asyncio.Future[int]]:
    """Yield a future for the first SIGTERM or SIGHUP. No such signal interrupts the cleanup."""
    loop = asyncio.get_running_loop()
    received: asyncio.Future[int] = loop.create_future()

    def record(signum: int) -> None:
        if not received.done():
            received.set_result(signum)

    is_main = threading.current_thread() is threading.main_thread()
    with contextlib.ExitStack() as stack:
        for signum in (signal.SIGTERM, signal.SIGHUP):
            if is_main and signal.getsignal(signum) is signal.SIG_DFL:  # nohup ignores SIGHUP
                loop.add_signal_handler(signum, record, signum)
                stack.callback(loop.remove_signal_handler, signum)
        yield received


async def _report_delays(
    control: Control, service_ids: Sequence[str], nodes: Sequence[api.Node]
) -> None:
    """Print each new reason why a probe is not running, until cancelled."""
    shown, node_ids = set[str](), {node.id for node in nodes}
    while True:
        await asyncio.sleep(_REPORT_SECONDS)
        probes = await list_tasks(control, service_ids=service_ids)
        delayed = node_ids - {task.node_id for task in probes if tasks.is_running(task)}
        for node in await list_all(control, "node") if delayed else ():
            if node.id in delayed and (line := describe_delay(probes, node)) not in shown:
                shown.add(line)
                click.echo(line, err=True)


def _uses_container(node: api.Node, driver: str, image: str) -> bool:
    """Return whether the node's probe for networks with this driver is a container.

    Only swarmd nodes advertise an Engine plugin. Docker Engine nodes can always run containers.
    """
    engines = {plugin.name for plugin in node.description.engine.plugins if plugin.type == "Engine"}
    return driver == OVERLAY or ("docker" in engines if image else engines == {"docker"})


async def _check_nodes(
    control: Control,
    service_ids: Sequence[str],
    timeout_seconds: float,
    driver: str,
    nodes: Sequence[api.Node],
) -> bool:
    """Test nodes that share a driver, print the results, and return whether any test failed."""
    names = {node.id: printable(display_name(node)) for node in nodes}
    results = await _collect_results(control, service_ids, names, timeout_seconds)
    probes = await list_tasks(control, service_ids=service_ids)
    addresses = _task_addresses(probes)
    silent = [node for node in names if node not in addresses or not results[node].rounds]
    reported = {node: result for node, result in results.items() if result.rounds}
    port = nodes[0].VXLANUDPPort or DEFAULT_DATA_PATH_PORT
    failures = describe_failures(reported, addresses, names, driver, port)
    failures += [f"{names[node]}: {describe_silent_probe(probes, node)}" for node in silent]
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
async def _probe_services(
    control: Control, image: str, driver: str, nodes: Sequence[api.Node]
) -> AsyncIterator[list[str]]:
    """Run a probe on each node on a temporary network, and remove everything on exit."""
    name = f"swarmd-check-{secrets.token_hex(4)}"
    network = api.NetworkSpec(driver_config=api.Driver(name=OVERLAY))
    network.annotations.name = name
    if driver == NODES:
        network.driver_config.options[CARRIER] = "nodes"
    created = await control.api.CreateNetwork(api.CreateNetworkRequest(spec=network))
    async with contextlib.AsyncExitStack() as cleanup:
        cleanup.push_async_callback(_remove_network, control, created.network.id)
        service_ids = []
        for spec in _probe_specs(name, image, driver, nodes):
            spec.task.networks.add(target=created.network.id)
            response = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
            request = api.RemoveServiceRequest(service_id=response.service.id)
            cleanup.push_async_callback(control.api.RemoveService, request)
            service_ids.append(response.service.id)
        yield service_ids


def _probe_specs(
    prefix: str, image: str, driver: str, nodes: Sequence[api.Node]
) -> Iterator[api.ServiceSpec]:
    """Yield a global service for the nodes that run containers, and one for the other nodes."""
    names = {
        node.id: prefix if _uses_container(node, driver, image) else f"{prefix}-host"
        for node in nodes
    }
    services = sorted(set(names.values()))
    for name in services:
        spec = api.ServiceSpec()
        spec.annotations.name = name
        spec.endpoint.mode = api.EndpointSpec.ResolutionMode.DNSRR
        getattr(spec, "global").SetInParent()
        spec.task.placement.constraints.extend(
            f"node.id!={node_id}" for node_id, service in names.items() if service != name
        )
        container = spec.task.container
        container.stop_grace_period.FromSeconds(1)
        if name == prefix:
            container.image = image or _IMAGE
            container.command.extend(["sh", "-c", _SCRIPT, "probe", *services])
        else:
            container.image = "host"
            container.command.extend(["python3", "-c", _HOST_SCRIPT, *services])
            container.env.append("RES_OPTIONS=timeout:1 attempts:1")
        yield spec


async def _remove_network(control: Control, network_id: str) -> None:
    """Remove the network, retrying while tasks are still attached."""
    for _ in range(60):
        try:
            await control.api.RemoveNetwork(api.RemoveNetworkRequest(network_id=network_id))
        except aio.AioRpcError:
            await asyncio.sleep(_RETRY_SECONDS)
        else:
            return
    warn(f"cleanup failed; run swarmctl network rm {network_id}")


async def _collect_results(
    control: Control, service_ids: Sequence[str], nodes: Mapping[str, str], timeout_seconds: float
) -> dict[str, ProbeResult]:
    """Read the probes' logs until all nodes are connected or the timeout expires."""
    results = {node: ProbeResult() for node in nodes}
    selector = api.LogSelector(service_ids=service_ids)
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
