"""Tests for converting errors to and from gRPC statuses."""

import logging

import grpc
import pytest
from grpc import aio

from swarmd.errors import (
    AlreadyExistsError,
    CorruptStateError,
    FailedPreconditionError,
    InvalidArgumentError,
    NoHttp2Error,
    NotFoundError,
    OutOfSequenceError,
    PermissionDeniedError,
    ResourceExhaustedError,
    Status,
    SwarmError,
    UnauthenticatedError,
    UnavailableError,
    UnimplementedError,
)
from swarmd.rpc.errors import from_rpc_error, to_status


def encode(error):
    status, message = to_status("/p.S/M", error)
    return grpc.StatusCode[status.name], message


def decode(code, details):
    metadata = aio.Metadata()
    return from_rpc_error(aio.AioRpcError(code, metadata, metadata, details))


@pytest.mark.parametrize(
    "error",
    [
        InvalidArgumentError("a"),
        NotFoundError("node", "x"),
        AlreadyExistsError("b"),
        FailedPreconditionError("c"),
        OutOfSequenceError(),
        UnimplementedError("d"),
        PermissionDeniedError("e"),
        UnauthenticatedError("f"),
        UnavailableError("g"),
        ResourceExhaustedError("h"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_error_round_trip(error):
    received = decode(*encode(error))
    assert (type(error), str(error)) == (type(received), str(received))


def test_unmapped_error_keeps_status():
    received = decode(*encode(CorruptStateError("x is corrupt")))
    assert (Status.DATA_LOSS, "x is corrupt") == (received.status, str(received))
    assert Status.UNKNOWN == SwarmError.status


def test_unexpected_exception_is_logged_and_hidden_from_caller(caplog):
    with caplog.at_level(logging.ERROR):
        code, message = encode(KeyError("secret"))
    assert grpc.StatusCode.INTERNAL == code
    assert "p.S/M" in message
    assert "secret" not in message
    (record,) = caplog.records
    assert KeyError is record.exc_info[0]


def test_empty_message_defaults_to_status_name():
    assert "UNAVAILABLE" == str(decode(grpc.StatusCode.UNAVAILABLE, ""))


def test_swarmkit_version_conflict_is_recognized():
    error = decode(grpc.StatusCode.UNKNOWN, "update out of sequence")
    assert isinstance(error, OutOfSequenceError)


@pytest.mark.parametrize(
    "details", ["unknown service swarmd.v1.Data", "unknown method /swarmd.v1.Data/X"]
)
def test_missing_call_has_one_explanation(details):
    error = decode(grpc.StatusCode.UNIMPLEMENTED, details)
    assert isinstance(error, UnimplementedError)
    assert str(error).startswith("the manager does not support swarmd.v1.Data")
    assert str(error) == str(decode(*encode(error))), "a follower forwards it"


def test_missing_alpn_is_recognized():
    details = (
        "failed to connect to all addresses; Cannot check peer: missing selected ALPN property."
    )
    error = decode(grpc.StatusCode.UNAVAILABLE, details)
    assert isinstance(error, NoHttp2Error)


@pytest.mark.parametrize("details", ["Cancelling all calls", "Stream removed (Socket closed)"])
def test_lost_connection_is_reported_as_stopped_manager(details):
    error = decode(grpc.StatusCode.UNAVAILABLE, details)
    assert isinstance(error, UnavailableError)
    assert "the manager stopped" in str(error)


@pytest.mark.parametrize("code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNKNOWN])
@pytest.mark.parametrize(
    "details",
    [
        "Stream removed (recvmsg:Connection timed out (110))",
        "Stream removed (ping timeout)",
        "Stream removed",
        "recvmsg:Connection reset by peer",
        "sendmsg: Broken pipe (32)",
        "keepalive watchdog timeout",
    ],
)
def test_broken_connection_is_reported_as_an_unknown_outcome(code, details):
    error = decode(code, details)
    assert isinstance(error, UnavailableError)
    assert "check whether the change was made" in str(error)


def test_timeout_is_reported_as_an_unknown_outcome():
    error = decode(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
    assert Status.DEADLINE_EXCEEDED == error.status
    assert "may still be made" in str(error)
