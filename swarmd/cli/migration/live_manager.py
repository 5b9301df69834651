"""Read a cluster from the control socket of a running manager.

The control API returns neither secret data nor the root CA key. Secrets are therefore read from
files, and the result is a new cluster with a new root CA. Every node must join it again, and all
tasks are recreated.
"""

from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api import times
from swarmd.api.nodes import manager_node
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.cli.migration.source_cluster import ImportNote, SourceCluster, has_docker_workers
from swarmd.common.ids import new_id
from swarmd.errors import CorruptStateError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.security import join_tokens
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.root_ca import RootCA, issue_node_certificates

_CALL_TIMEOUT_SECONDS: Final = 60.0
_REQUIRED_TABLES: Final = ("clusters", "nodes", "services", "networks", "secrets", "configs")
_OPTIONAL_TABLES: Final = ("resources", "volumes", "extensions")  # missing from older Docker
_JOB_MODES: Final = ("replicated_job", "global_job")


async def read_live_manager(
    socket: Path, secrets: Path | None, now: float, rng: Random
) -> SourceCluster:
    """Build a new cluster from the objects of the manager at `socket`.

    `secrets` is a directory with one file for each secret. Raises SwarmError or OSError.
    """
    try:
        store = await _fetch_store(socket)
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error
    if len(store.clusters) != 1:
        raise CorruptStateError(f"the manager at {socket} returned no cluster")
    has_engines = has_docker_workers(store)
    notes = [*_remove_nodes(store), *_fill_secrets(store, secrets), *_drop_jobs(store)]
    cluster, node = store.clusters[0], manager_node(new_id(rng))
    notes += _replace_root_ca(cluster, now, rng)
    store.nodes.append(node)
    for service in store.services:
        for field in ("endpoint", "update_status"):
            service.ClearField(field)
    for volume in store.volumes:
        volume.ClearField("publish_status")
    identity = Identity(node.id, MANAGER, cluster.id)
    expiry = times.seconds(cluster.spec.ca_config.node_cert_expiry)
    return SourceCluster(
        location=f"the manager at {socket}",
        store=store,
        has_engines=has_engines,
        certificates=issue_node_certificates(cluster.root_ca, identity, expiry, now),
        notes=notes,
    )


async def _fetch_store(socket: Path) -> api.StoreSnapshot:
    store = api.StoreSnapshot()
    async with await dial_control(socket) as channel:
        stub = ControlStub(channel)
        for table in (*_REQUIRED_TABLES, *_OPTIONAL_TABLES):
            if table != "extensions":  # these cannot be listed, but resources refer to them
                getattr(store, table).extend(await _list_objects(stub, table))
        for name in sorted({resource.kind for resource in store.resources}):
            request = api.GetExtensionRequest(extension_id=name)
            response = await stub.GetExtension(request, timeout=_CALL_TIMEOUT_SECONDS)
            store.extensions.append(response.extension)
    return store


async def _list_objects(stub: Any, table: str) -> list[Any]:
    name = table.capitalize()
    request = getattr(api, f"List{name}Request")()
    call = getattr(stub, f"List{name}")
    try:
        response = await call(request, timeout=_CALL_TIMEOUT_SECONDS, metadata=(NO_RECEIVE_LIMIT,))
    except aio.AioRpcError as error:
        if table in _OPTIONAL_TABLES and error.code().name == "UNIMPLEMENTED":
            return []
        raise
    return list(getattr(response, table))


def _remove_nodes(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    yield ImportNote("root CA", "the key cannot be exported: created a new CA and new join tokens")
    for node in store.nodes:
        labels = " ".join(
            f"--label-add {k}={v}" for k, v in sorted(node.spec.annotations.labels.items())
        )
        label_hint = f"; then run `swarmctl node update {labels}`" if labels else ""
        message = f"must leave its swarm and join this one{label_hint}"
        yield ImportNote(f"node {node.id} ({node.description.hostname or 'no name'})", message)
    del store.nodes[:]


def _fill_secrets(store: api.StoreSnapshot, directory: Path | None) -> Iterator[ImportNote]:
    """Load secret data from files. Omit secrets without a file instead of importing them empty."""
    available = []
    missing = {}
    for secret in store.secrets:
        name = secret.spec.annotations.name
        file = directory / name if directory is not None else None
        if file is not None and file.is_file():
            secret.spec.data = file.read_bytes()
            available.append(secret)
        elif not secret.spec.HasField("driver"):
            missing[secret.id] = name
            yield ImportNote(f"secret {name}", "cannot be exported: provide it with --secrets")
        else:
            available.append(secret)  # the secret driver supplies the data
    kept = api.StoreSnapshot(secrets=available)
    store.ClearField("secrets")
    store.MergeFrom(kept)
    for service in store.services:
        used = {missing.get(ref.secret_id) for ref in service.spec.task.container.secrets} - {None}
        for name in sorted(filter(None, used)):
            subject = f"service {service.spec.annotations.name}"
            yield ImportNote(subject, f"tasks will be rejected because secret {name} is missing")


def _drop_jobs(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    kept = api.StoreSnapshot()
    for service in store.services:
        if service.spec.WhichOneof("mode") in _JOB_MODES:
            subject = f"service {service.spec.annotations.name}"
            yield ImportNote(subject, "skipped because it is a job and would run again")
        else:
            kept.services.append(service)
    store.ClearField("services")
    store.MergeFrom(kept)


def _replace_root_ca(cluster: api.Cluster, now: float, rng: Random) -> Iterator[ImportNote]:
    root = RootCA.create(now)
    cluster.id = new_id(rng)
    tokens = api.JoinTokens(
        worker=join_tokens.generate(root.digest, rng),
        manager=join_tokens.generate(root.digest, rng),
    )
    root_ca = api.RootCA(
        ca_key=root.key_pem,
        ca_cert=root.certificate_pem,
        ca_cert_hash=root.digest,
        join_tokens=tokens,
    )
    cluster.root_ca.CopyFrom(root_ca)
    cluster.ClearField("blacklisted_certificates")
    if cluster.spec.encryption_config.auto_lock_managers:
        cluster.spec.encryption_config.auto_lock_managers = False
        message = (
            "disabled because the unlock key cannot be exported:"
            " enable it with `swarmctl cluster update --autolock`"
        )
        yield ImportNote("autolock", message)
    if cluster.spec.ca_config.external_cas:
        cluster.spec.ca_config.ClearField("external_cas")
        yield ImportNote("root CA", "external CAs were removed because they sign for the old root")
