"""Checks of the node's listening ports, its firewall and its connection to the managers."""

import asyncio
import os
import shutil
import socket
from collections.abc import Iterator
from typing import Final

import psutil

from swarmd.cli.doctor import firewall, proxy
from swarmd.cli.doctor.findings import Finding, error, ok, skipped, warning
from swarmd.cli.doctor.rules import find_errors
from swarmd.cli.doctor.scratch import NetworkPath
from swarmd.cli.node_report import NodeReport
from swarmd.config import DEFAULT_DATA_PATH_PORT, NodeConfig
from swarmd.errors import CannotBootError, SwarmError, UnauthenticatedError, UnavailableError
from swarmd.rpc import sockets
from swarmd.rpc.channel import check_clock
from swarmd.rules.networking import proxy_settings
from swarmd.security.certificates import parse_chain, parse_identity
from swarmd.state import peers_file
from swarmd.state.state_dir import StateDir

_DNS_PORT: Final = 25353
_TASK_PORT: Final = 20000  # an example: host processes may listen on any port


def check_ports(config: NodeConfig) -> Iterator[Finding]:
    """Check that each listen address is free or already belongs to this node."""
    report = NodeReport.read(StateDir(config.state_dir))
    addresses = {
        "--listen-remote-api": sockets.remote_api_address(config),
        "--listen-metrics": config.listen_metrics,
        "--listen-debug": config.listen_debug,
    }
    for flag, address in addresses.items():
        if not address:
            continue
        bind = sockets.bind_remote_api if flag == "--listen-remote-api" else sockets.bind_remote
        try:
            bind(address).close()
        except CannotBootError as cause:
            yield _unavailable_port(flag, address, cause, report)
        else:
            yield ok(f"{address} is available")
    directory = config.listen_control_api.parent
    if directory.exists() and not os.access(directory, os.W_OK):
        yield error(
            f"cannot create the control socket: {directory} is not writable",
            "run swarmd as root, or choose another path with --listen-control-api",
        )


def _unavailable_port(flag: str, address: str, cause: Exception, report: NodeReport) -> Finding:
    port = sockets.split_host_port(address)[1]
    listeners = {
        connection.pid
        for connection in psutil.net_connections("tcp")
        if connection.status == psutil.CONN_LISTEN
        and connection.laddr
        and str(connection.laddr.port) == port
    }
    node_pids = {report.pid, *(process["pid"] for process in report.facts.get("processes", ()))}
    # Only root can see which sockets a node's processes own; for other users the PID is None.
    if report.alive and listeners & {*node_pids, None}:
        return ok(f"this node listens on {address}")
    fix = f"choose another address with {flag}"
    if pid := next(filter(None, listeners), None):
        fix = f"stop {psutil.Process(pid).name()} (PID {pid}), or {fix}"
    # A worker opens its remote port only after it is promoted.
    return (warning if report.facts.get("role") == "worker" else error)(str(cause), fix)


def check_firewall(config: NodeConfig) -> Iterator[Finding]:
    """Check that the host's firewall accepts the traffic of nodes, tasks and clients."""
    if os.geteuid() != 0:
        yield skipped("reading the firewall rules requires root")
        return
    ports = []
    host, api_port = sockets.split_host_port(sockets.remote_api_address(config))
    is_manager = NodeReport.read(StateDir(config.state_dir)).facts.get("role") != "worker"
    # No node can join a manager that listens on loopback, but its programs can still have clients.
    is_alone = is_manager and sockets.is_loopback(host)
    if is_manager and not is_alone:
        ports.append(firewall.Port(int(api_port), "tcp", "connections from other nodes"))
    if proxy.is_selected(config):
        ports += [
            firewall.Port(port, "tcp", "the HTTPS proxy", is_public=True)
            for port in proxy_settings.PORTS
        ]
    if config.networks != "off":
        if not is_alone:
            port = config.data_path_port or DEFAULT_DATA_PATH_PORT
            ports.append(firewall.Port(port, "udp", "overlay traffic", is_tracked=False))
        ports += [
            firewall.Port(_DNS_PORT, protocol, "DNS queries from tasks", from_tasks=True)
            for protocol in ("udp", "tcp")
        ]
        purpose = "overlay connections to host processes, on any port"
        ports.append(firewall.Port(_TASK_PORT, "tcp", purpose, from_tasks=True))
        ports += firewall.PUBLISHED_PORTS if shutil.which("nft") and not find_errors() else ()
    path = _cluster_path(config)
    if path is None or not ports:
        yield skipped("this node expects no IPv4 traffic from other hosts")
        return
    rules = firewall.Rules.read()
    blocked = firewall.blocked_ports(rules, path, ports)
    for blocked_port in blocked:
        source = "" if blocked_port.from_tasks else f", tested from {path.peer} on {path.interface}"
        yield warning(
            f"the firewall blocks {blocked_port} ({blocked_port.purpose}{source})",
            rules.allow_command(blocked_port),
        )
    if not blocked:
        message = f"this host's rules accept {', '.join(dict.fromkeys(map(str, ports)))}"
        if rules.manager and any(port.task for port in ports):
            message += f"; over IPv4, those are open even if {rules.manager} does not list them"
        yield ok(message)


def _cluster_path(config: NodeConfig) -> NetworkPath | None:
    """Return the interface and addresses that traffic from another host would use."""
    peers = [
        address
        for address in _manager_addresses(config)
        if not sockets.is_local_address(sockets.split_host_port(address)[0])
    ]
    candidates = [
        sockets.split_host_port(config.advertise_remote_api)[0],
        sockets.split_host_port(config.listen_remote_api)[0],
        *map(sockets.source_host, peers),
        sockets.default_route_host(),
    ]
    interfaces = {
        address.address: name
        for name, addresses in psutil.net_if_addrs().items()
        for address in addresses
        if address.family == socket.AF_INET and name != "lo"
    }
    local = next((host for host in candidates if host in interfaces), None)
    if local is None:
        return None
    peer = sockets.split_host_port(peers[0])[0] if peers else ""
    return NetworkPath.between(interfaces[local], local, peer)


def check_managers(config: NodeConfig) -> Iterator[Finding]:
    """Check that the known managers complete a TLS handshake and belong to this cluster."""
    report = NodeReport.read(StateDir(config.state_dir))
    addresses = _manager_addresses(config, exclude=report.facts.get("node_id", ""))
    if not addresses:
        yield skipped("this node knows no other manager")
        return

    async def probe_all() -> list[Finding]:
        cluster_id = report.facts.get("cluster_id", "")
        return await asyncio.gather(*(_probe(address, cluster_id) for address in addresses))

    findings = asyncio.run(probe_all())
    any_reachable = any(not finding.fix for finding in findings)
    for finding in findings:
        yield warning(finding.message, finding.fix) if any_reachable and finding.fix else finding


async def _probe(address: str, cluster_id: str) -> Finding:
    try:
        identity = parse_identity(parse_chain(await check_clock(address))[0])
    except UnavailableError as cause:
        port = sockets.split_host_port(address)[1]
        return error(str(cause), f"start that manager, and allow {port}/tcp between the hosts")
    except UnauthenticatedError as cause:
        return error(str(cause), "run `timedatectl set-ntp true` on both hosts")
    except SwarmError as cause:
        return error(f"{address} is not a manager: {cause}", "check the address and port")
    if cluster_id and identity.cluster_id != cluster_id:
        return error(
            f"the manager at {address} belongs to another cluster ({identity.cluster_id})",
            "restore that manager from a backup, or join its cluster with `swarmd join --force`",
        )
    return ok(f"the manager at {address} is reachable")


def _manager_addresses(config: NodeConfig, exclude: str = "") -> list[str]:
    """Return the addresses of the known managers, except the one whose node ID is `exclude`."""
    if managers := peers_file.load(StateDir(config.state_dir).remotes):
        return [manager.addr for manager in managers if not exclude or manager.node_id != exclude]
    return [config.join_addr] if config.join_addr else []
