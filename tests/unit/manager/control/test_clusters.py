"""Tests for the cluster handlers."""

from typing import Any

import pytest

from swarmd import api
from swarmd.errors import Status
from swarmd.security import join_tokens, root_ca
from swarmd.store import Store
from tests.fakes.clock import START, FakeClock
from tests.unit.manager.control.calls import INVALID, INVALID_ARGUMENT, call_error, names
from workers.manager.control.server import ControlServicer

UNIMPLEMENTED = Status.UNIMPLEMENTED
PEM = b"-----BEGIN CERTIFICATE-----\n"


def update_request(cluster: api.Cluster, **fields: Any) -> api.UpdateClusterRequest:
    """Build an update request with these fields merged into the spec."""
    request = api.UpdateClusterRequest(
        cluster_id=cluster.id, cluster_version=cluster.meta.version, spec=cluster.spec
    )
    request.spec.MergeFrom(api.ClusterSpec(**fields))
    return request


async def update(control: ControlServicer, cluster: api.Cluster, **fields: Any) -> api.Cluster:
    return (await control.UpdateCluster(update_request(cluster, **fields), None)).cluster


def stored_cluster(store: Store) -> api.Cluster:
    return store.view().clusters.find()[0]


async def test_get_requires_existing_id(control: ControlServicer) -> None:
    assert INVALID_ARGUMENT == await call_error(control.GetCluster(api.GetClusterRequest(), None))
    error = await call_error(control.GetCluster(api.GetClusterRequest(cluster_id="default"), None))
    assert (Status.NOT_FOUND, "cluster default not found") == error


async def test_keys_are_redacted(
    control: ControlServicer, cluster: api.Cluster, store: Store
) -> None:
    rotation = api.RootRotation(ca_cert=b"next", ca_key=b"next key")
    signing = api.CAConfig(signing_ca_key=b"sign key", signing_ca_cert=b"sign")

    def add_keys(tx: Any) -> None:
        copy = tx.clusters.copy(cluster.id)
        copy.root_ca.root_rotation.CopyFrom(rotation)
        copy.spec.ca_config.MergeFrom(signing)
        tx.clusters.update(copy)

    await store.update(add_keys)
    returned = [
        (await control.GetCluster(api.GetClusterRequest(cluster_id=cluster.id), None)).cluster,
        (await control.ListClusters(api.ListClustersRequest(), None)).clusters[0],
    ]
    returned.append(await update(control, returned[0]))
    for result in returned:
        raw = result.SerializeToString()
        assert not [key for key in (b"root key", b"next key", b"sign", b"gossip") if key in raw]
        assert b"root" == result.root_ca.ca_cert
        assert b"next" == result.root_ca.root_rotation.ca_cert
        assert "worker token" == result.root_ca.join_tokens.worker
    assert b"root key" == stored_cluster(store).root_ca.ca_key


async def test_network_defaults_are_filled_in(
    control: ControlServicer, cluster: api.Cluster
) -> None:
    (result,) = (await control.ListClusters(api.ListClustersRequest(), None)).clusters
    assert ["10.0.0.0/8"] == list(result.defaultAddressPool)
    assert (24, 4789) == (result.subnetSize, result.VXLANUDPPort)


async def test_list_requires_all_filters_to_match(
    control: ControlServicer, cluster: api.Cluster
) -> None:
    async def list_names(**filters: Any) -> list[str]:
        response = await control.ListClusters(api.ListClustersRequest(filters=filters), None)
        return names(response.clusters)

    assert ["default"] == await list_names(names=["default"], id_prefixes=[cluster.id[:9]])
    assert ["default"] == await list_names(name_prefixes=["def"])
    assert [] == await list_names(names=["Default"])
    assert [] == await list_names(labels={"a": ""})


async def test_update_replaces_spec(control: ControlServicer, cluster: api.Cluster) -> None:
    updated = await update(control, cluster, orchestration={"task_history_retention_limit": -1})
    assert -1 == updated.spec.orchestration.task_history_retention_limit
    assert updated.meta.version.index > cluster.meta.version.index


async def test_update_requires_id_version_and_spec(
    control: ControlServicer, cluster: api.Cluster
) -> None:
    for field in ("cluster_id", "cluster_version", "spec"):
        request = update_request(cluster)
        request.ClearField(field)
        assert INVALID_ARGUMENT == await call_error(control.UpdateCluster(request, None))
    request = update_request(cluster)
    request.cluster_id = "no"
    error = await call_error(control.UpdateCluster(request, None))
    assert (Status.NOT_FOUND, "cluster no not found") == error


async def test_update_rejects_stale_version(control: ControlServicer, cluster: api.Cluster) -> None:
    await update(control, cluster)
    error = await call_error(update(control, cluster))
    assert (Status.UNKNOWN, "update out of sequence") == error


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"annotations": {"name": "other"}}, "modification of cluster name is not allowed"),
        (
            {"ca_config": {"node_cert_expiry": {"seconds": 3599}}},
            "minimum certificate expiry time is: 1h0m0s",
        ),
        ({"ca_config": {"node_cert_expiry": {"nanos": -1}}}, "invalid argument"),
        ({"dispatcher": {"heartbeat_period": {"nanos": -1}}}, "invalid argument"),
        (
            {"dispatcher": {"heartbeat_period": {"seconds": -1}}},
            "heartbeat time period cannot be a negative duration",
        ),
        (
            {"acceptance_policy": {"policies": [{"secret": {"alg": "plain"}}]}},
            "hashing algorithm is not supported: plain",
        ),
        (
            {"ca_config": {"signing_ca_key": b"k"}},
            "if a signing CA key is provided, the signing CA cert must also be provided",
        ),
    ],
)
async def test_invalid_spec_is_rejected(
    control: ControlServicer, cluster: api.Cluster, fields: dict[str, Any], message: str
) -> None:
    assert (INVALID, message) == await call_error(update(control, cluster, **fields))


@pytest.mark.parametrize(
    "fields",
    [
        {"acceptance_policy": {"policies": [{"secret": {"alg": "BCRYPT"}}, {}]}},
        {"ca_config": {"node_cert_expiry": {"seconds": 3600}}},
        {"dispatcher": {"heartbeat_period": {"seconds": 1}}},
    ],
)
async def test_valid_spec_is_accepted(
    control: ControlServicer, cluster: api.Cluster, fields: dict[str, Any]
) -> None:
    assert (await update(control, cluster, **fields)).id


@pytest.mark.parametrize("role", ["worker", "manager"])
async def test_join_tokens_rotate_independently(
    control: ControlServicer, cluster: api.Cluster, role: str
) -> None:
    request = update_request(cluster)
    setattr(request.rotation, f"{role}_join_token", True)
    tokens = (await control.UpdateCluster(request, None)).cluster.root_ca.join_tokens
    other = {"worker": "manager", "manager": "worker"}[role]
    assert root_ca.digest(b"root") == join_tokens.parse(getattr(tokens, role)).root_digest
    assert f"{other} token" == getattr(tokens, other)


def manager_keys(cluster: api.Cluster) -> list[bytes]:
    return [key.key for key in cluster.unlock_keys if key.subsystem == "swarm-manager"]


async def test_unlock_key_exists_only_with_autolock(
    control: ControlServicer, cluster: api.Cluster, store: Store
) -> None:
    others = [key for key in cluster.unlock_keys if key.subsystem != "swarm-manager"]
    returned = await update(control, cluster, encryption_config={"auto_lock_managers": True})
    assert [] == list(returned.unlock_keys)
    (key,) = manager_keys(stored_cluster(store))
    assert 32 == len(key)
    request = update_request(returned, encryption_config={"auto_lock_managers": True})
    await control.UpdateCluster(request, None)
    assert [key] == manager_keys(stored_cluster(store))
    request = update_request(stored_cluster(store), encryption_config={"auto_lock_managers": True})
    request.rotation.manager_unlock_key = True
    await control.UpdateCluster(request, None)
    assert [key] != manager_keys(stored_cluster(store))
    request = update_request(stored_cluster(store))
    request.spec.encryption_config.auto_lock_managers = False
    await control.UpdateCluster(request, None)
    assert others == list(stored_cluster(store).unlock_keys)


async def test_unlock_key_rotation_is_ignored_without_autolock(
    control: ControlServicer, cluster: api.Cluster, store: Store
) -> None:
    request = update_request(cluster)
    request.rotation.manager_unlock_key = True
    await control.UpdateCluster(request, None)
    assert cluster.unlock_keys == stored_cluster(store).unlock_keys


async def test_update_prunes_expired_blacklist_entries(
    control: ControlServicer, cluster: api.Cluster, store: Store, clock: FakeClock
) -> None:
    def blacklist(tx: Any) -> Any:
        copy = tx.clusters.copy(cluster.id)
        copy.blacklisted_certificates["old"].expiry.seconds = int(START) - 8 * 24 * 3600
        copy.blacklisted_certificates["new"].expiry.seconds = int(START) - 6 * 24 * 3600
        copy.blacklisted_certificates["never"].SetInParent()
        return tx.clusters.update(copy)

    updated = await update(control, await store.update(blacklist))
    assert ["never", "new"] == sorted(updated.blacklisted_certificates)
