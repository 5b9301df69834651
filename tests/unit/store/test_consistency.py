"""Tests for the store consistency checks."""

from typing import Any

import pytest

from swarmd import api
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.errors import CorruptStateError
from swarmd.security.root_ca import RootCA
from swarmd.store import Row, Snapshot
from swarmd.store.consistency import find_inconsistencies
from swarmd.store.tables import ALL_KINDS
from tests.support.objects import builders

NAMES = {kind.message: kind.name for kind in ALL_KINDS}
ROOT = RootCA.create(1_800_000_000.0)
State = api.TaskState


def make_snapshot(*objects: Any) -> Snapshot:
    rows = []
    for obj in objects:
        obj.meta.version.index = 7
        rows.append(Row(NAMES[type(obj)], obj.id, 7, obj.SerializeToString()))
    return Snapshot(9, rows)


def make_valid_cluster() -> list[Any]:
    root = api.RootCA(ca_cert=ROOT.certificate_pem, ca_key=ROOT.key_pem)
    return [builders.cluster(root_ca=root), builders.node(role=api.NodeRole.MANAGER)]


def check(*objects: Any) -> list[str]:
    return find_inconsistencies(make_snapshot(*make_valid_cluster(), *objects), "the store")


def test_valid_store_has_no_problems() -> None:
    node, secret, config = builders.node(), builders.secret(), builders.config()
    container = builders.container(
        secrets=[api.SecretReference(secret_id=secret.id)],
        configs=[api.ConfigReference(config_id=config.id)],
    )
    service = builders.service(container_spec=container)
    task = builders.task(service, node_id=node.id, state=State.RUNNING)
    assert [] == check(node, secret, config, service, task, Breaker(id=service.id))


def test_task_with_missing_service_and_node() -> None:
    task = builders.task(service_id="gone", node_id="lost", state=State.RUNNING)
    assert [
        f"task {task.id} belongs to service gone, which does not exist",
        f"task {task.id} is on node lost, which does not exist",
    ] == check(task)


@pytest.mark.parametrize(
    "fields", [{"state": State.ORPHANED}, {"state": State.RUNNING, "desired_state": State.REMOVE}]
)
def test_finished_or_stopping_task_may_have_missing_references(fields: dict) -> None:
    assert [] == check(builders.task(service_id="gone", node_id="lost", **fields))


def test_service_with_missing_secret_and_config() -> None:
    container = builders.container(
        secrets=[api.SecretReference(secret_id="s1")], configs=[api.ConfigReference(config_id="c1")]
    )
    service = builders.service(container_spec=container)
    assert [
        f"service {service.id} needs secret s1, which does not exist",
        f"service {service.id} needs config c1, which does not exist",
    ] == check(service)


def test_missing_volume_and_orphaned_circuit_breaker() -> None:
    task = builders.task(volumes=[api.VolumeAttachment(id="v1")])
    assert [
        f"task {task.id} needs volume v1, which does not exist",
        "breaker b1 belongs to a service that does not exist",
    ] == check(task, Breaker(id="b1"))


def test_duplicate_names_ignore_case() -> None:
    first, second = builders.secret("Key"), builders.secret("key")
    (message,) = check(first, second)
    assert f"secret {second.id} and secret {first.id} both have the name key" == message


def test_row_and_object_version_mismatch() -> None:
    snapshot = make_snapshot(*make_valid_cluster(), builders.secret())
    snapshot.rows[-1] = snapshot.rows[-1]._replace(version=8)
    message = f"secret {snapshot.rows[-1].id} has row version 8 but object version 7"
    assert [message] == find_inconsistencies(snapshot)


def test_missing_cluster_manager_and_ca_key() -> None:
    assert ["there is no cluster object"] == find_inconsistencies(make_snapshot())
    no_manager, cannot_sign = find_inconsistencies(make_snapshot(builders.cluster()))
    assert "no node is a manager" == no_manager
    assert cannot_sign.startswith("the root CA cannot sign: ")


def test_invalid_row_raises() -> None:
    secret = builders.secret()
    secret.meta.version.index = 10
    row = Row("secret", secret.id, 10, secret.SerializeToString())
    for bad in (row, row._replace(id="other"), row._replace(kind="x"), row._replace(data=b"\xff")):
        with pytest.raises(CorruptStateError, match="the store"):
            find_inconsistencies(Snapshot(9, [bad]), "the store")


def test_pin_needs_its_service_but_not_its_node() -> None:
    service = builders.service()
    pin = Pin(id="db-1", service_id=service.id, node_id="removed")
    assert check(service, pin) == []
    assert check(pin) == ["pin db-1 belongs to a service that does not exist"]


def test_pin_with_local_data_may_outlive_its_service() -> None:
    assert check(Pin(id="db-1", service_id="removed", local_data=["rows"])) == []
