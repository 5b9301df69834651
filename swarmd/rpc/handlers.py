"""Authorize each call and route it to a local servicer or to the leader."""

import contextlib
import importlib
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass

from swarmd.common.clock import Clock
from swarmd.errors import (
    NotLeaderError,
    PermissionDeniedError,
    SwarmError,
    UnavailableError,
    UnimplementedError,
)
from swarmd.rpc.authorize import Authorizer, CallContext, get_rule
from swarmd.rpc.budgets import CLIENT_STREAMING, SERVER_STREAMING, UNARY, Accounts
from swarmd.rpc.calls import Call
from swarmd.rpc.forward import (
    LEADER_TIMEOUT_SECONDS,
    Leader,
    follower_version,
    forward_call,
    is_forwarded,
    is_read_only,
    read_single_response,
    requires_leader,
)
from swarmd.rpc.limits import ConcurrencyLimit, check_size
from swarmd.rpc.open_calls import OpenCalls
from swarmd.security.identity import WORKER

_GENERATED_PACKAGE: Final = "swarmd.api.protos."
_SERVED_PROTOS: Final = (
    "access",
    "alerts",
    "artifacts",
    "autolock",
    "backup",
    "ca",
    "condition",
    "control",
    "data",
    "deployments",
    "discovery",
    "dispatcher",
    "exec",
    "explain",
    "governor",
    "health",
    "journal",
    "logbroker",
    "maintenance",
    "node_calls",
    "node_loss",
    "pages",
    "local_store",
    "programs",
    "proxy",
    "quorum",
    "raft",
    "resource",
    "revisions",
    "settings",
    "states",
    "watch",
)

ServicerMethod = Callable[[Any, Any], Any]
Policy = Callable[[MethodDescriptor, ServicerMethod], ServicerMethod]
"""Wraps a method for Unix users, to apply their roles on the manager that serves the call."""
_Handler = Callable[[Call], Awaitable[None]]


class Handlers:
    """The handlers for all methods of the served protos.

    Each of the `servicers` subclasses one or more generated `…Servicer` classes. A follower
    forwards calls through `leader`. Methods without a servicer return UNIMPLEMENTED, or the result
    of `unavailable_error` if they are only temporarily unavailable. Without a `policy`, callers
    with an account are refused.
    """

    def __init__(
        self,
        servicers: Iterable[object],
        authorizer: Authorizer,
        open_calls: OpenCalls,
        clock: Clock,
        *,
        accounts: Accounts,
        unavailable_error: Callable[[], SwarmError] | None = None,
        leader: Leader | None = None,
        policy: Policy | None = None,
    ) -> None:
        self._policy = policy
        self._unavailable_error = unavailable_error
        self._clock = clock
        self._leader = leader
        self._authorizer = authorizer
        self._open_calls = open_calls
        self._accounts = accounts
        self._concurrency_limit = ConcurrencyLimit()
        by_service = dict(_map_servicers(servicers))
        self._handlers = {
            method_path(method): self._make_handler(method, by_service.get(service.full_name))
            for service in iter_services()
            for method in service.methods
        }

    async def dispatch(self, call: Call) -> None:
        """Serve a call to completion, or raise the error to return to the caller."""
        handler = self._handlers.get(call.method)
        if handler is None:
            name = call.method.lstrip("/")
            raise UnimplementedError(f"unknown method {name}")
        await handler(call)

    def _make_handler(self, method: MethodDescriptor, servicer: object | None) -> _Handler:
        implementation = _find_implementation(method, servicer) or _make_fallback(
            method_path(method), self._unavailable_error
        )
        rule, request_type, streams_in = (
            get_rule(method),
            GetMessageClass(method.input_type),
            method.client_streaming,
        )
        for_users = self._policy(method, implementation) if self._policy else implementation
        streams_out = inspect.isasyncgenfunction(implementation)
        is_node_call = rule.insecure or WORKER in rule.roles
        limit = contextlib.nullcontext() if is_node_call else self._concurrency_limit
        call_kind = CLIENT_STREAMING if streams_in else SERVER_STREAMING if streams_out else UNARY
        read_only = is_read_only(method)

        async def handle(call: Call) -> None:
            caller = self._authorizer.authorize(rule, call.peer, call.metadata)
            if caller.account is not None and self._policy is None:
                raise self._unavailable_error() if self._unavailable_error else _no_roles_error()
            serve = for_users if caller.user or caller.account else implementation
            if caller.forwarded_by or caller.account:
                call.account = self._accounts.for_forwarded_call(call.peer, caller)
            call.admit(call_kind)
            context = CallContext(call, caller, rule, self._authorizer)
            with self._open_calls.track(context):
                request = (
                    call.requests(request_type) if streams_in else await call.request(request_type)
                )
                if streams_out:
                    await self._stream(method, serve, request, context, call)
                    return
                with limit:
                    reply = (await self._reply(method, serve, request, context)).SerializeToString()
                    check_size(len(reply), call.metadata)
                    if read_only:  # a committed write must not be reported as rejected
                        call.check_response(len(reply))
                    await call.finish(reply)

        return handle

    async def _stream(
        self,
        method: MethodDescriptor,
        implementation: ServicerMethod,
        request: Any,
        context: CallContext,
        call: Call,
    ) -> None:
        respond = await self._route(method, context) or implementation
        async with contextlib.aclosing(respond(request, context)) as replies:
            async for reply in replies:
                context.check()
                await call.write(reply.SerializeToString())
        await call.finish()

    async def _route(
        self,
        method: MethodDescriptor,
        context: CallContext,
        timeout_seconds: float = LEADER_TIMEOUT_SECONDS,
    ) -> Callable[[Any, CallContext], AsyncGenerator[Any, None]] | None:
        """Return a function that forwards the call, or None if this manager should serve it.

        Raises like `context.check` if the caller is not authorized.
        """
        forward, leader = None, self._leader
        if leader is not None and requires_leader(method):
            if context.caller.forwarded_by:
                await leader.catch_up(follower_version(context.invocation_metadata()))
            if not leader.is_local:
                forwarded = is_forwarded(context.invocation_metadata())
                channel = await leader.find(timeout_seconds=timeout_seconds, forwarded=forwarded)
                if channel is not None:
                    forward = partial(forward_call, method, channel, leader.version)
        context.handled_locally = forward is None
        context.check()
        return forward

    async def _reply(
        self,
        method: MethodDescriptor,
        implementation: ServicerMethod,
        request: Any,
        context: CallContext,
    ) -> Any:
        """Return the response from this manager or the leader, retrying if that is safe."""
        deadline = self._clock.monotonic() + LEADER_TIMEOUT_SECONDS
        while True:
            forward = await self._route(method, context, deadline - self._clock.monotonic())
            try:
                if forward is None:
                    return await implementation(request, context)
                return await read_single_response(forward(request, context))
            except UnavailableError as error:
                can_retry = isinstance(error, NotLeaderError) or is_read_only(method)
                if self._leader is None or method.client_streaming or not can_retry:
                    raise
                if is_forwarded(context.invocation_metadata()):
                    raise  # the forwarding manager retries
                if self._clock.monotonic() >= deadline:
                    if isinstance(error, NotLeaderError):  # raise a more specific error instead
                        await self._leader.find(timeout_seconds=0.0, forwarded=False)
                    raise
            await self._leader.pause()


def _no_roles_error() -> SwarmError:
    return PermissionDeniedError("permission denied: this manager cannot check roles yet")


def iter_services() -> Iterator[ServiceDescriptor]:
    """Yield the descriptor of every served service."""
    for name in _SERVED_PROTOS:
        file = importlib.import_module(f"{_GENERATED_PACKAGE}{name}_pb2")
        yield from file.DESCRIPTOR.services_by_name.values()


def method_path(method: MethodDescriptor) -> str:
    """Return a method's HTTP/2 path: /package.Service/Method."""
    return f"/{method.containing_service.full_name}/{method.name}"


def _map_servicers(servicers: Iterable[object]) -> Iterator[tuple[str, object]]:
    """Yield a (full service name, servicer) pair for each implemented service."""
    known = {service.name: service.full_name for service in iter_services()}
    for servicer in servicers:
        for base in type(servicer).__mro__:
            name = base.__name__.removesuffix("Servicer")
            if base.__module__.startswith(_GENERATED_PACKAGE) and name in known:
                yield known[name], servicer


def _find_implementation(
    method: MethodDescriptor, servicer: object | None
) -> ServicerMethod | None:
    """Return the servicer's method, or None if it only inherits the generated placeholder."""
    function = getattr(type(servicer), method.name, None)
    if function is None or function.__module__.startswith(_GENERATED_PACKAGE):
        return None
    implementation: ServicerMethod = getattr(servicer, method.name)
    return implementation


def _make_fallback(name: str, unavailable_error: Callable[[], SwarmError] | None) -> ServicerMethod:
    async def reject(request: Any, context: Any) -> Any:  # noqa: ARG001
        if unavailable_error:
            raise unavailable_error()
        raise UnimplementedError(f"{name.lstrip('/')} is not implemented by this manager yet")

    return reject
