"""GET /info: details of the host, its Docker Engine and its cluster membership."""

import asyncio
import platform
from datetime import UTC, datetime
from typing import Final

import psutil

from swarmd import __version__, api
from swarmd.api import nodes
from swarmd.config import NodeConfig
from swarmd.features.docker_json.swarm import swarm_to_json
from swarmd.features.docker_json.tables import JsonObject
from swarmd.rpc.sockets import source_host
from swarmd.state import peers_file
from swarmd.state.state_dir import StateDir
from workers.web.engine_api.swarm import get_tls_info
from workers.web.http.messages import Response, json_response
from workers.web.http.routes import Call, Route

_RELEASE: Final = "PRETTY_NAME"


async def info(call: Call) -> Response:
    result = _host_info()
    if call.host.engine is not None:
        engine_info = await call.host.engine.fetch("GET", "/info")
        result |= engine_info or {}
    return json_response(result | {"Swarm": await _swarm_info(call)})


def _host_info() -> JsonObject:
    """Return the fields that clients expect even if the host has no Docker Engine."""
    system = platform.uname()
    return {
        "ID": "",
        "Containers": 0,
        "ContainersRunning": 0,
        "ContainersPaused": 0,
        "ContainersStopped": 0,
        "Images": 0,
        "Driver": "",
        "DriverStatus": [],
        "Plugins": {"Volume": [], "Network": [], "Authorization": None, "Log": []},
        "SystemTime": datetime.now(UTC).isoformat().replace("+00:00", "Z"),
        "LoggingDriver": "",
        "KernelVersion": system.release,
        "OperatingSystem": platform.freedesktop_os_release().get(_RELEASE, system.system),
        "OSType": "linux",
        "Architecture": system.machine,
        "NCPU": psutil.cpu_count() or 1,
        "MemTotal": psutil.virtual_memory().total,
        "Name": system.node,
        "Labels": [],
        "ExperimentalBuild": False,
        "ServerVersion": __version__,
        "SecurityOptions": [],
        "Warnings": None,
    }


def _worker_info(config: NodeConfig) -> JsonObject:
    """Return the known managers, and the address from which this node connects to them."""
    managers = peers_file.load(StateDir(config.state_dir).remotes)
    sources = (source_host(manager.addr) for manager in managers)
    return {
        "NodeAddr": next(filter(None, sources), ""),
        "RemoteManagers": [{"NodeID": peer.node_id, "Addr": peer.addr} for peer in managers]
        or None,
    }


async def _swarm_info(call: Call) -> JsonObject:
    report = call.host.report()
    result: JsonObject = {
        "NodeID": str(report.get("node_id", "")),
        "NodeAddr": "",
        "LocalNodeState": "locked" if report.get("phase") == "locked" else "active",
        "ControlAvailable": False,
        "Error": "",
        "RemoteManagers": None,
    }
    if report.get("phase") == "locked":
        return result
    if not call.host.is_manager():
        return result | await asyncio.to_thread(_worker_info, call.host.config)
    cluster = await call.cluster()
    all_nodes = await cluster.list("node")
    local_node = next((node for node in all_nodes if node.id == result["NodeID"]), api.Node())
    managers = [node for node in all_nodes if nodes.is_manager(node)]
    cluster_info = swarm_to_json(await cluster.swarm(), await get_tls_info(cluster, call))
    del cluster_info["JoinTokens"]
    return result | {
        "NodeAddr": local_node.status.addr,
        "ControlAvailable": True,
        "RemoteManagers": [
            {"NodeID": node.id, "Addr": node.manager_status.addr} for node in managers
        ],
        "Nodes": len(all_nodes),
        "Managers": len(managers),
        "Cluster": cluster_info,
    }


ROUTES: Final = (Route("GET", "/info", info),)
