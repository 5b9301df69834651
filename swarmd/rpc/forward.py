"""Forward calls from a follower to the leader on behalf of the original caller.

As in SwarmKit, the caller's identity is sent in metadata, which is trusted only if it comes from a
manager. Streams are forwarded one message at a time, with backpressure in both directions.
"""

from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import Any, Final, Protocol

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass
from grpc import aio

from swarmd.errors import SwarmError
from swarmd.rpc import accounts
from swarmd.rpc.errors import from_rpc_error, unavailable_if_closed
from swarmd.rpc.limits import NO_RECEIVE_LIMIT, RECEIVE_LIMIT_KEY
from swarmd.security.identity import Caller, Identity, Peer

_LEADER_CHANGED: Final = "the leader changed: check whether the change was made, then try again"
_FORWARDED: Final = "forwarded_cert"
_NODE_ID: Final = "forwarded_cert_cn"
_ROLE: Final = "forwarded_cert_ou"
_CLUSTER_ID: Final = "forwarded_cert_org"
_REMOTE_ADDR: Final = "remote_addr"
_USER: Final = "forwarded_user"
_VERSION: Final = "forwarded_version"
# Every manager serves these from its own state or its own copy of the store.
_LOCAL_SERVICES: Final = frozenset(
    {
        "docker.swarmkit.v1.Health",
        "docker.swarmkit.v1.Watch",
        "swarmd.v1.Artifacts",
        "swarmd.v1.Autolock",
        "swarmd.v1.Discovery",
    }
)
_METADATA_PREFIX: Final = "swarmd-"
FORCE: Final = (f"{_METADATA_PREFIX}force", "true")
"""Metadata that overrides a call's safety checks."""
_MEET: Final = "swarmd.v1.Quorum.Meet"
LEADER_TIMEOUT_SECONDS: Final = 8.0  # how long a call waits for a leader; longer than an election
REPLICATION_POLLS: Final = 50  # how often a follower looks for an object that may be new
REPLICATION_POLL_SECONDS: Final = 0.1
Metadata = Sequence[tuple[str, Any]]


class Leader(Protocol):
    """Access to the current leader."""

    @property
    def is_local(self) -> bool:
        """Whether this manager is the leader or the only manager."""

    @property
    def version(self) -> int:
        """The version of this manager's copy of the store."""

    async def catch_up(self, version: int) -> None:
        """Wait until this leader has applied a commit that a follower has already seen."""

    async def find(self, *, timeout_seconds: float, forwarded: bool) -> aio.Channel | None:
        """Wait for a leader and return a channel to it, or None if this manager is elected.

        Raises UnavailableError with the reason when the timeout expires, immediately if it is 0. A
        call that was already `forwarded` fails sooner, with NotLeaderError.
        """

    async def channel(self) -> aio.Channel:
        """Wait briefly for a leader and return a channel to it, or raise UnavailableError."""

    async def pause(self) -> None:
        """Wait briefly before a retry."""


def requires_leader(method: MethodDescriptor) -> bool:
    """Return whether only the leader can serve the method."""
    service = method.containing_service.full_name
    return service not in _LOCAL_SERVICES and method.full_name != _MEET


def is_read_only(method: MethodDescriptor) -> bool:
    """Return whether the method is a unary read, which is safe to retry."""
    streams = method.client_streaming or method.server_streaming
    return not streams and method.name.startswith(("Get", "List"))


def is_forwarded(metadata: Iterable[Any]) -> bool:
    """Return whether a manager forwarded the call. A call is forwarded at most once."""
    return any(key == _FORWARDED for key, _ in metadata)


def follower_version(metadata: Iterable[Any]) -> int:
    """Return the store version of the manager that forwarded the call, or 0 if it is unknown."""
    return next((int(value) for key, value in metadata if key == _VERSION), 0)


def encode_caller(caller: Caller) -> Metadata:
    """Encode the caller's identity as metadata. Empty values mean an anonymous caller.

    A caller with an account is sent as anonymous, so that only its grants can allow the call.
    """
    if caller.account is not None:
        return (_FORWARDED, "true"), accounts.encode(caller.account)
    return (
        (_FORWARDED, "true"),
        (_NODE_ID, caller.node_id),
        (_ROLE, caller.role),
        (_CLUSTER_ID, caller.cluster_id),
        (_REMOTE_ADDR, caller.remote_addr),
        *([(_USER, caller.user)] if caller.user else []),
    )


def decode_caller(metadata: Metadata) -> Peer | None:
    """Return the original caller of a forwarded call, or None if it was not forwarded."""
    values = dict(metadata)
    if values.get(_FORWARDED) != "true":
        return None
    identity = Identity(
        values.get(_NODE_ID, ""), values.get(_ROLE, ""), values.get(_CLUSTER_ID, "")
    )
    address, user = values.get(_REMOTE_ADDR, ""), values.get(_USER, "")
    return Peer(identity if identity.node_id else None, address, local=False, user=user)


async def forward_call(
    method: MethodDescriptor, channel: aio.Channel, version: int, request: Any, context: Any
) -> AsyncGenerator[Any, None]:
    """Forward a call, yield the leader's responses and raise its errors as SwarmError.

    A follower can apply a commit before the leader does. It sends its store `version`, so that the
    response is not older than the events that its watches have already delivered.

    Raises UnavailableError if the leader changes. The call may then have taken effect, fully or in
    part.
    """
    streams_in, streams_out = method.client_streaming, method.server_streaming
    kind = f"{'stream' if streams_in else 'unary'}_{'stream' if streams_out else 'unary'}"
    metadata = (
        *encode_caller(context.caller),
        *_forwardable_metadata(context.invocation_metadata()),
        NO_RECEIVE_LIMIT,
        (_VERSION, str(version)),
    )
    request_errors: list[SwarmError] = []

    async def requests() -> AsyncGenerator[Any, None]:
        # grpcio reduces an error in the iterator to a cancellation, so keep it for the caller.
        try:
            async for message in request:
                yield message
        except SwarmError as error:
            request_errors.append(error)
            call.cancel()

    call = getattr(channel, kind)(
        f"/{method.containing_service.full_name}/{method.name}",
        request_serializer=GetMessageClass(method.input_type).SerializeToString,
        response_deserializer=GetMessageClass(method.output_type).FromString,
    )(requests() if streams_in else request, metadata=metadata, timeout=context.time_remaining())
    try:
        with translate_leader_errors():
            if not streams_out:
                yield await call
                return
            async for response in call:
                yield response
    except SwarmError:
        if request_errors:
            raise request_errors.pop() from None
        raise
    finally:
        call.cancel()


@contextmanager
def translate_leader_errors() -> Iterator[None]:
    """Convert failures of a call to the leader into SwarmError. A new leader closes the channel."""
    try:
        with unavailable_if_closed(_LEADER_CHANGED):
            yield
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error


def _forwardable_metadata(metadata: Iterable[Any] | None) -> Iterator[tuple[str, Any]]:
    """Yield the caller's metadata entries that are relevant to the leader."""
    for key, value in metadata or ():
        if key.startswith(_METADATA_PREFIX) and key != RECEIVE_LIMIT_KEY:
            yield key, value


async def read_single_response(responses: AsyncGenerator[Any, None]) -> Any:
    """Return the response of a forwarded unary call."""
    async with aclosing(responses) as stream:
        return await anext(stream)
