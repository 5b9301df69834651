"""/info: this host, its engine, and its place in the cluster."""

import platform
from datetime import UTC, datetime
from typing import Final

import psutil

from swarmd import __version__, api
from swarmd.api import nodes
from swarmd.docker_json.swarm import swarm_to_json as shape
from swarmd.docker_json.tables import JsonObject
from workers.web.engine_api.swarm import get_tls_info
from workers.web.http.messages import Response, json_response
from workers.web.http.routes import Call, Route

_RELEASE: Final = "PRETTY_NAME"


async def info(call: Call) -> Response:
    facts = _own()
    if call.host.engine is not None:
        theirs = await call.host.engine.fetch("GET", "/info")
        facts |= theirs or {}
    return json_response(facts | {"Swarm": await _swarm(call)})


def _own() -> JsonObject:
    """What clients look at, of a host without an engine."""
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


async def _swarm(call: Call) -> JsonObject:
    report = call.host.report()
    found: JsonObject = {
        "NodeID": str(report.get("node_id", "")),
        "NodeAddr": "",
        "LocalNodeState": "locked" if report.get("phase") == "locked" else "active",
        "ControlAvailable": False,
        "Error": "",
        "RemoteManagers": None,
    }
    if not call.host.is_manager() or report.get("phase") == "locked":
        return found
    cluster = await call.cluster()
    there = await cluster.list("node")
    own = next((one for one in there if one.id == found["NodeID"]), api.Node())
    managers = [one for one in there if nodes.is_manager(one)]
    whole = shape(await cluster.swarm(), await get_tls_info(cluster, call))
    del whole["JoinTokens"]
    return found | {
        "NodeAddr": own.status.addr,
        "ControlAvailable": True,
        "RemoteManagers": [{"NodeID": m.id, "Addr": m.manager_status.addr} for m in managers],
        "Nodes": len(there),
        "Managers": len(managers),
        "Cluster": whole,
    }


ROUTES: Final = (Route("GET", "/info", info),)
