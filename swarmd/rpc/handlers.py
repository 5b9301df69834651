"""One handler for each method of the wire: it authorizes a call, and finds who answers it."""

import contextlib
import importlib
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass
from grpc import aio

from swarmd.clock import Clock
from swarmd.errors import NotLeaderError, SwarmError, UnavailableError, UnimplementedError
from swarmd.rpc.authorize import Authorizer, CallContext, get_rule
from swarmd.rpc.budgets import CLIENT_STREAMING, SERVER_STREAMING, UNARY, Accounts
from swarmd.rpc.calls import Call
from swarmd.rpc.forward import (
    LEADER_TIMEOUT_SECONDS,
    Leader,
    forward_call,
    is_forwarded,
    is_read_only,
    read_single_response,
    requires_leader,
)
from swarmd.rpc.limits import ConcurrencyLimit, check_size
from swarmd.rpc.open_calls import OpenCalls
from swarmd.security.identity import WORKER

_GENERATED: Final = "swarmd.api.protos."
_SERVED: Final = (  # the proto files whose services a manager answers for
    *("autolock", "backup", "ca", "condition", "control", "discovery", "dispatcher", "explain"),
    *("governor", "health", "journal", "logbroker", "pages", "quorum", "raft", "resource"),
    "watch",
)

ServicerMethod = Callable[[Any, Any], Any]
_Handler = Callable[[Call], Awaitable[None]]


class Handlers:
    """What the server knows to answer: every method of every service of the protos.

    `servicers` derive generated `…Servicer` classes, one or several each.
    `leader` is where calls go that this manager, which follows, cannot answer.
    `closed` makes the error of all other methods, where they are not served for a while only.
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
    ) -> None:
        self._closed = unavailable_error
        self._clock = clock
        self._leader = leader
        self._authorizer = authorizer
        self._open_calls = open_calls
        self._accounts = accounts
        self._crowd = ConcurrencyLimit()
        owners = dict(_owners(servicers))
        self._handlers = {
            method_path(method): self._handler(method, owners.get(service.full_name))
            for service in iter_services()
            for method in service.methods
        }

    async def dispatch(self, call: Call) -> None:
        """Serve the call to its end, or raise what its caller is to be told."""
        handler = self._handlers.get(call.method)
        if handler is None:
            name = call.method.lstrip("/")
            raise UnimplementedError(f"{name} is not a method that this manager knows")
        await handler(call)

    def _handler(self, method: MethodDescriptor, servicer: object | None) -> _Handler:
        behaviour = _written(method, servicer) or _not_there(method_path(method), self._closed)
        rule, kind, takes_many = (
            get_rule(method),
            GetMessageClass(method.input_type),
            method.client_streaming,
        )
        gives_many = inspect.isasyncgenfunction(behaviour)
        is_of_nodes = rule.insecure or WORKER in rule.roles
        place = contextlib.nullcontext() if is_of_nodes else self._crowd
        call_kind = CLIENT_STREAMING if takes_many else SERVER_STREAMING if gives_many else UNARY
        read_only = is_read_only(method)

        async def handle(call: Call) -> None:
            caller = self._authorizer.authorize(rule, call.peer, call.metadata)
            if caller.forwarded_by:
                call.account = self._accounts.for_forwarded_call(call.peer, caller)
            call.admit(call_kind)
            context = CallContext(call, caller, rule, self._authorizer)
            with self._open_calls.track(context):
                request = call.requests(kind) if takes_many else await call.request(kind)
                if gives_many:
                    await self._stream(method, behaviour, request, context, call)
                    return
                with place:
                    reply = (
                        await self._reply(method, behaviour, request, context)
                    ).SerializeToString()
                    check_size(len(reply), call.metadata)
                    if read_only:  # a committed write must not be reported as rejected
                        call.check_response(len(reply))
                    await call.finish(reply)

        return handle

    async def _stream(
        self,
        method: MethodDescriptor,
        behaviour: ServicerMethod,
        request: Any,
        context: CallContext,
        call: Call,
    ) -> None:
        way = await self._way(method, context)
        answer = behaviour if way is None else partial(forward_call, method, way)
        async with contextlib.aclosing(answer(request, context)) as replies:
            async for reply in replies:
                context.check()
                await call.write(reply.SerializeToString())
        await call.finish()

    async def _way(
        self, method: MethodDescriptor, context: CallContext, within: float = LEADER_TIMEOUT_SECONDS
    ) -> aio.Channel | None:
        """The leader's channel, within these seconds; None where this manager is to answer.

        Raises as `context.check` where its caller is not one to be answered here.
        """
        way = None
        if self._leader is not None and not self._leader.is_local and requires_leader(method):
            passed_on = is_forwarded(context.invocation_metadata())
            way = await self._leader.find(timeout_seconds=within, forwarded=passed_on)
        context.handled_locally = way is None
        context.check()
        return way

    async def _reply(
        self,
        method: MethodDescriptor,
        behaviour: ServicerMethod,
        request: Any,
        context: CallContext,
    ) -> Any:
        """This manager's answer or the leader's; asked once more where that can do no harm."""
        until = self._clock.monotonic() + LEADER_TIMEOUT_SECONDS
        while True:
            way = await self._way(method, context, until - self._clock.monotonic())
            try:
                if way is None:
                    return await behaviour(request, context)
                return await read_single_response(forward_call(method, way, request, context))
            except UnavailableError as error:
                nothing_happened = isinstance(error, NotLeaderError) or is_read_only(method)
                if self._leader is None or method.client_streaming or not nothing_happened:
                    raise
                if is_forwarded(context.invocation_metadata()):
                    raise  # the manager that passed it on asks again
                if self._clock.monotonic() >= until:
                    if isinstance(error, NotLeaderError):  # whose sentence names nobody
                        await self._leader.find(timeout_seconds=0.0, forwarded=False)
                    raise
            await self._leader.pause()


def iter_services() -> Iterator[ServiceDescriptor]:
    """Every service of the protos."""
    for name in _SERVED:
        file = importlib.import_module(f"{_GENERATED}{name}_pb2")
        yield from file.DESCRIPTOR.services_by_name.values()


def method_path(method: MethodDescriptor) -> str:
    """A method's name on the wire: /package.Service/Method."""
    return f"/{method.containing_service.full_name}/{method.name}"


def _owners(servicers: Iterable[object]) -> Iterator[tuple[str, object]]:
    """The full name of each service that each servicer serves."""
    known = {service.name: service.full_name for service in iter_services()}
    for servicer in servicers:
        for base in type(servicer).__mro__:
            name = base.__name__.removesuffix("Servicer")
            if base.__module__.startswith(_GENERATED) and name in known:
                yield known[name], servicer


def _written(method: MethodDescriptor, servicer: object | None) -> ServicerMethod | None:
    """The servicer's own method; None where it only has the generated stand-in."""
    function = getattr(type(servicer), method.name, None)
    if function is None or function.__module__.startswith(_GENERATED):
        return None
    behaviour: ServicerMethod = getattr(servicer, method.name)
    return behaviour


def _not_there(name: str, closed: Callable[[], SwarmError] | None) -> ServicerMethod:
    async def refuse(request: Any, context: Any) -> Any:  # noqa: ARG001
        if closed:
            raise closed()
        raise UnimplementedError(f"{name.lstrip('/')} is not implemented by this manager yet")

    return refuse
