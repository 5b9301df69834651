"""The /swarm endpoints: cluster settings, join tokens and the unlock key."""

from typing import Any, Final

from grpc import StatusCode, aio

from swarmd import api
from swarmd.api.protos.autolock_pb2 import UnlockRequest
from swarmd.api.protos.autolock_pb2_grpc import AutolockStub
from swarmd.api.protos.ca_pb2_grpc import CAStub
from swarmd.features.docker_json.swarm import read_swarm, swarm_to_json
from swarmd.features.docker_json.tables import lowercase_keys
from swarmd.security import unlock_key as keys
from workers.web.cluster import Cluster
from workers.web.engine_api import queries
from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_RPC_TIMEOUT: Final = 30.0
_RAFT_DEFAULTS: Final = {
    "snapshot_interval": 10000,
    "log_entries_for_slow_followers": 500,
    "election_tick": 10,
    "heartbeat_tick": 1,
}
_ALREADY_IN_SWARM: Final = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join'
    " another one."
)
_MANAGER_CANNOT_LEAVE: Final = (
    "You are attempting to leave the swarm on a node that is participating as a manager. Removing"
    " the last manager erases all current state of the swarm. Use `--force` to ignore this message."
    " "
)
_LEAVE_UNSUPPORTED: Final = (
    "cannot leave the cluster through the Engine API:"
    " run `swarmd leave` on this host, which also stops its tasks"
)


async def inspect(call: Call) -> Response:
    cluster = await call.cluster()
    return json_response(swarm_to_json(await cluster.swarm(), await get_tls_info(cluster, call)))


async def get_tls_info(cluster: Cluster, call: Call) -> api.NodeTLSInfo:
    """Return the root CA details from this node's description."""
    node = await cluster.get("node", str(call.host.report().get("node_id", "")))
    tls_info: api.NodeTLSInfo = node.description.tls_info if node else api.NodeTLSInfo()
    return tls_info


async def update(call: Call) -> Response:
    body, query = await call.request.json(), call.request.query
    version = queries.parse_version(query, "swarm")
    rotation = api.KeyRotation(
        worker_join_token=queries.is_true(query, "rotateWorkerToken"),
        manager_join_token=queries.is_true(query, "rotateManagerToken"),
        manager_unlock_key=queries.is_true(query, "rotateManagerUnlockKey"),
    )
    spec = read_swarm(body, call.warnings)
    cluster = await call.cluster()
    current = await cluster.swarm()
    _merge_settings(current.spec, spec, call.warnings)
    request = api.UpdateClusterRequest(
        cluster_id=current.id,
        cluster_version=api.Version(index=version),
        spec=spec,
        rotation=rotation,
    )
    await cluster.call("UpdateCluster", request)
    return Response()


def _merge_settings(old: api.ClusterSpec, new: api.ClusterSpec, warnings: list[str]) -> None:
    """Keep the settings that the client omitted, and warn about changes that have no effect."""
    new.acceptance_policy.CopyFrom(old.acceptance_policy)
    if not new.task_defaults.HasField("log_driver"):
        new.task_defaults.CopyFrom(old.task_defaults)
    elif not new.task_defaults.log_driver.ByteSize():
        new.task_defaults.ClearField("log_driver")
    for field, value in new.raft.ListFields():
        if value not in (getattr(old.raft, field.name), _RAFT_DEFAULTS.get(field.name)):
            reason = "swarmd does not use SwarmKit's Raft log"
            warnings.append(f"Raft {field.name} is stored but has no effect: {reason}")
    for field, value in old.raft.ListFields():
        setattr(new.raft, field.name, getattr(new.raft, field.name) or value)


async def unlock_key(call: Call) -> Response:
    """Return the unlock key, which is empty if autolock is disabled."""
    ca: Any = CAStub(await call.host.channel())
    reply = await ca.GetUnlockKey(api.GetUnlockKeyRequest(), timeout=_RPC_TIMEOUT)
    return json_response({"UnlockKey": keys.encode(reply.unlock_key) if reply.unlock_key else ""})


async def unlock(call: Call) -> Response:
    key = lowercase_keys(await call.request.json()).get("unlockkey", "")
    if call.host.report().get("phase") != "locked":
        raise HttpError(409, "swarm is not locked")
    lock: Any = AutolockStub(await call.host.channel())
    try:
        await lock.Unlock(UnlockRequest(unlock_key=str(key)), timeout=_RPC_TIMEOUT)
    except aio.AioRpcError as error:
        if error.code() is StatusCode.UNAVAILABLE:
            raise
        raise HttpError(401, "swarm could not be unlocked: invalid key provided") from error
    return Response()


async def init_or_join(call: Call) -> Response:
    """Reject the request, because a swarmd node is always part of a cluster."""
    await call.request.json()
    raise HttpError(503, _ALREADY_IN_SWARM)


async def leave(call: Call) -> Response:
    if call.host.is_manager() and not queries.is_set(call.request.query, "force"):
        raise HttpError(503, _MANAGER_CANNOT_LEAVE)
    raise HttpError(501, _LEAVE_UNSUPPORTED)


ROUTES: Final = (
    Route("GET", "/swarm", inspect),
    Route("POST", "/swarm/update", update),
    Route("GET", "/swarm/unlockkey", unlock_key),
    Route("POST", "/swarm/unlock", unlock),
    Route("POST", "/swarm/init", init_or_join),
    Route("POST", "/swarm/join", init_or_join),
    Route("POST", "/swarm/leave", leave),
)
