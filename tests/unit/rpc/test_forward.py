"""Tests for deciding which calls are forwarded and which can be retried."""

import pytest

from swarmd.api.protos import ca_pb2, control_pb2, dispatcher_pb2, health_pb2
from swarmd.rpc.forward import (
    decode_caller,
    encode_caller,
    is_forwarded,
    is_read_only,
    requires_leader,
)
from swarmd.security.identity import Caller

_CONTROL = control_pb2.DESCRIPTOR.services_by_name["Control"]
_DISPATCHER = dispatcher_pb2.DESCRIPTOR.services_by_name["Dispatcher"]
_HEALTH = health_pb2.DESCRIPTOR.services_by_name["Health"]
_CA = ca_pb2.DESCRIPTOR.services_by_name["CA"]


@pytest.mark.parametrize("name", ["GetService", "ListNodes"])
def test_reads_can_be_retried(name: str):
    assert is_read_only(_CONTROL.methods_by_name[name])


@pytest.mark.parametrize("name", ["CreateService", "UpdateCluster", "RemoveNode"])
def test_writes_cannot_be_retried(name: str):
    assert not is_read_only(_CONTROL.methods_by_name[name])


def test_streams_cannot_be_retried():
    assert not any(
        is_read_only(method) for method in _DISPATCHER.methods if method.server_streaming
    )


def test_health_check_is_served_locally():
    assert not requires_leader(_HEALTH.methods_by_name["Check"])
    assert requires_leader(_CA.methods_by_name["GetRootCACertificate"])


def test_caller_metadata_round_trip():
    metadata = encode_caller(Caller("node", "swarm-worker", "cluster", "10.0.0.9:1", local=False))
    assert is_forwarded(metadata)
    peer = decode_caller(metadata)
    assert peer is not None
    assert peer.identity is not None
    assert ("node", "10.0.0.9:1") == (peer.identity.node_id, peer.remote_addr)
    assert not is_forwarded([("swarmd-receive-limit", "-1")])
