"""Quota enforcement, defragmentation and data key rotation with three managers."""

import contextlib
import itertools
import json
import os
import re
import signal
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import grpc
import pytest

from swarmd import api
from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import etcd_pb2_grpc
from swarmd.security import data_key, unlock_key
from swarmd.security.encryption import key_id
from swarmd.security.key_file import is_encrypted
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd import keys
from swarmd.store.etcd.key_record import KeyRecord
from tests.faults.quorum.conftest import QUOTA, TASKS
from tests.support.consistency.quorum import Managers, host_pids, remove_config, signal_all
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

_CONFIG_BYTES = 480_000  # the limit is 500 KiB
_POLL_SECONDS = 2.5  # managers check the database size every two seconds
_EXPECTED_ERRORS = {grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE}
_DEFRAGMENTED = re.compile(r"^(\S+) .*defragmented etcd's database.* seconds=(\S+)", re.MULTILINE)


def test_writes_are_rejected_near_quota_until_objects_are_removed(three: Managers):
    three.wait_raft_transfer()  # the transfer drops writes
    leader = three.leader
    before = compact_and_measure(leader)
    with leader.control() as control, temporary_configs(leader) as config_ids:
        errors = (write(control, config_ids) for _ in range(200))
        message = next(error for error in errors if "--quota-backend-bytes" in error)
        assert "the store is nearly full" in message
        assert 0.7 * QUOTA < before + len(config_ids) * _CONFIG_BYTES < 0.95 * QUOTA
        wait(lambda: "nearly full" in quorum_status(leader)["etcd alarms"], "the alarm")
        check_task_is_replaced(three)
        assert_stored(three.followers[0], config_ids)
        for _ in range(12):
            remove_config(leader, config_ids.pop())
        wait(lambda: not write(control, config_ids), "a successful write")
        wait(lambda: not quorum_status(leader)["etcd alarms"], "the alarm to clear")
        assert_stored(three.followers[0], config_ids)


def test_members_defragment_one_at_a_time(three: Managers):
    """Rely on the space freed by the previous test."""
    wait(lambda: all(_DEFRAGMENTED.search(node.log) for node in three.nodes), "defragmentation")
    spans = sorted(span for node in three.nodes for span in defragmentation_spans(node))
    assert all(before[1] <= after[0] for before, after in itertools.pairwise(spans))


def test_cluster_recovers_from_quota_exhausted_by_foreign_keys(three: Managers):
    leader = three.leader
    before = three.nodes[0].running(three.service)
    with ballast(leader) as error:
        assert "database space exceeded" in error
    with leader.control() as control, temporary_configs(leader) as config_ids:
        wait(lambda: not write(control, config_ids), "a successful write")
        wait(lambda: not any(alarms(node) for node in three.nodes), "the alarms to clear")
    assert before == three.nodes[0].running(three.service)


def test_autolock_rotates_data_key_once_all_managers_have_it(three: Managers):
    offline = three.followers[0]
    others = three.others(offline)
    first = key_record(others[0])
    assert first.exposed
    with disable_autolock_on_exit(three):
        signal_all(host_pids(offline), signal.SIGKILL)
        with three.load(nodes=others) as load:
            key = enable_autolock(others[0])
            wait(lambda: key_record(others[0]).is_distributing, "key distribution to start")
            load.wait_written(10)
            assert {first.newest} == key_ids_in_use(others[0])
            offline.run()
            wait(lambda: len(key_record(others[0]).ids) == 1, "removal of the old key", 120)
            load.wait_written(10)
        load.check()
        rotated = key_record(others[0])
        assert rotated.newest != first.newest
        assert {rotated.newest} == key_ids_in_use(others[0])
        wait(
            lambda: all(local_key_ids(node, key) == rotated.ids for node in three.nodes),
            "only the new key on every manager",
        )


def compact_and_measure(node: RealNode) -> int:
    """Compact etcd, wait for the manager to notice, and return the bytes in use.

    Until its next poll, the manager still counts old revisions written by earlier tests.
    """
    nudge = etcd.PutRequest(key=b"nudge", value=b"")
    request = etcd.TxnRequest(success=[etcd.RequestOp(request_put=nudge)])
    with grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel:
        stub = etcd_pb2_grpc.KVStub(channel)
        revision = stub.Txn(request, timeout=30).header.revision
        stub.Compact(etcd.CompactionRequest(revision=revision, physical=True), timeout=30)
        for _ in range(2):  # etcd reports freed pages only after further writes
            stub.Txn(request, timeout=30)
            time.sleep(_POLL_SECONDS)
        status = etcd_pb2_grpc.MaintenanceStub(channel).Status(etcd.StatusRequest(), timeout=5)
        return int(status.dbSizeInUse)


@contextlib.contextmanager
def temporary_configs(node: RealNode) -> Iterator[list[str]]:
    """Yield a list for `write` to append config IDs to, and remove the configs on exit."""
    config_ids: list[str] = []
    try:
        yield config_ids
    finally:
        for config_id in config_ids:
            remove_config(node, config_id)


@contextlib.contextmanager
def disable_autolock_on_exit(three: Managers) -> Iterator[None]:
    """Restore all managers and disable autolock when the block exits."""
    try:
        yield
    finally:
        three.wait_healthy()
        assert 0 == three.nodes[0].ctl("cluster", "update", "--no-autolock").returncode
        paths = [StateDir(node.state_dir).node_key for node in three.nodes]
        wait(lambda: not any(map(is_encrypted, paths)), "unencrypted keys")


def write(control: Any, config_ids: list[str]) -> str:
    """Create a large config. Return the error if the store is full or has no leader."""
    annotations = api.Annotations(name=f"big-{os.urandom(8).hex()}")
    spec = api.ConfigSpec(annotations=annotations, data=os.urandom(_CONFIG_BYTES))
    try:
        reply = control.CreateConfig(api.CreateConfigRequest(spec=spec), timeout=30)
    except grpc.RpcError as error:
        assert error.code() in _EXPECTED_ERRORS, error  # type: ignore[attr-defined]  # noqa: PT017
        return str(error.details())  # type: ignore[attr-defined]
    config_ids.append(reply.config.id)
    return ""


def assert_stored(node: RealNode, config_ids: list[str]) -> None:
    with node.control() as control:
        for config_id in config_ids:
            config = control.GetConfig(api.GetConfigRequest(config_id=config_id), timeout=30).config
            assert _CONFIG_BYTES == len(config.spec.data)


def check_task_is_replaced(three: Managers) -> None:
    """Kill a task and wait for its replacement."""
    node = three.nodes[0]
    task, pid = next(iter(node.wait_running(three.service, TASKS).items()))
    os.kill(pid, signal.SIGKILL)
    wait(lambda: task not in node.running(three.service), "the task to exit")
    node.wait_running(three.service, TASKS)


def quorum_status(node: RealNode) -> dict[str, str]:
    status: dict[str, str] = json.loads(node.swarmd("status", "--json").stdout)["quorum"]
    return status


def defragmentation_spans(node: RealNode) -> list[tuple[float, float]]:
    """Return the start and end time of each defragmentation."""
    ends = [
        (datetime.fromisoformat(at).timestamp(), float(s)) for at, s in defragmentation_logs(node)
    ]
    return [(end - seconds, end) for end, seconds in ends]


def defragmentation_logs(node: RealNode) -> list[tuple[str, str]]:
    return _DEFRAGMENTED.findall(node.log)


@contextlib.contextmanager
def ballast(node: RealNode) -> Iterator[str]:
    """Fill etcd with foreign keys, yield its quota error, and delete the keys on exit."""
    with grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel:
        stub = etcd_pb2_grpc.KVStub(channel)
        remove_all = channel.unary_unary(
            "/etcdserverpb.KV/DeleteRange",
            request_serializer=etcd.DeleteRangeRequest.SerializeToString,
        )
        try:
            yield next(message for number in range(100) if (message := _put_ballast(stub, number)))
        finally:
            remove_all(etcd.DeleteRangeRequest(key=b"ballast", range_end=b"ballasu"), timeout=30)


def _put_ballast(stub: etcd_pb2_grpc.KVStub, number: int) -> str:
    """Write a large key and return the quota error, if any. Ignore other errors."""
    put = etcd.PutRequest(key=b"ballast%d" % number, value=bytes(6 << 20))
    try:
        stub.Txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=put)]), timeout=30)
    except grpc.RpcError as error:
        if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:  # type: ignore[attr-defined]
            return str(error.details())  # type: ignore[attr-defined]
    return ""


def alarms(node: RealNode) -> list[str]:
    with grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel:
        stub = etcd_pb2_grpc.MaintenanceStub(channel)
        return list(stub.Status(etcd.StatusRequest(), timeout=5).errors)


def enable_autolock(node: RealNode) -> str:
    result = node.ctl("cluster", "update", "default", "--autolock")
    assert 0 == result.returncode, result.stderr
    match = re.search(r"SWMKEY-1-\S+", result.stdout)
    assert match is not None, result.stdout
    return match[0]


def key_record(node: RealNode) -> KeyRecord:
    return KeyRecord.from_bytes(read_range(node, keys.DATA_KEYS, b"")[0].value)


def key_ids_in_use(node: RealNode) -> set[str]:
    """Return the IDs of the keys that encrypt the objects in etcd."""
    entries = read_range(node, keys.OBJECTS, keys.prefix_end(keys.OBJECTS))
    return {keys.unpack_value(entry.value)[1][1:5].hex() for entry in entries}


def local_key_ids(node: RealNode, key: str) -> tuple[str, ...]:
    path = StateDir(node.state_dir).node_key
    unlock_key.cache(path, unlock_key.parse(key))
    data_keys = data_key.read_data_keys(path)
    return tuple(map(key_id, data_keys.all)) if data_keys else ()


def read_range(node: RealNode, start: bytes, end: bytes) -> list[etcd.KeyValue]:
    with grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel:
        request = etcd.RangeRequest(key=start, range_end=end)
        return list(etcd_pb2_grpc.KVStub(channel).Range(request, timeout=10).kvs)
