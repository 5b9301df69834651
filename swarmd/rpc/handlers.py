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
from swarmd.rpc.authorize import Authorizer, CallContext, rule_of
from swarmd.rpc.budgets import CLIENT_STREAMING, SERVER_STREAMING, UNARY, Accounts
from swarmd.rpc.calls import Call
from swarmd.rpc.forward import (
    PATIENCE_SECONDS,
    Leader,
    goes_to_leader,
    is_passed_on,
    is_read,
    only,
    pass_on,
)
from swarmd.rpc.limits import Crowd, check_size
from swarmd.rpc.open_calls import OpenCalls
from swarmd.security.identity import WORKER

_GENERATED: Final = "swarmd.api.protos."
_SERVED: Final = (  # the proto files whose services a manager answers for
    *("autolock", "backup", "ca", "condition", "control", "discovery", "dispatcher", "explain"),
    *("governor", "health", "journal", "logbroker", "pages", "quorum", "raft", "resource"),
    "watch",
)

Behaviour = Callable[[Any, Any], Any]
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
        closed: Callable[[], SwarmError] | None = None,
        leader: Leader | None = None,
    ) -> None:
        self._closed = closed
        self._clock = clock
        self._leader = leader
        self._authorizer = authorizer
        self._open_calls = open_calls
        self._accounts = accounts
        self._crowd = Crowd()
        owners = dict(_owners(servicers))
        self._handlers = {
            path(method): self._handler(method, owners.get(service.full_name))
            for service in services()
            for method in service.methods
        }

    async def answer(self, call: Call) -> None:
        """Serve the call to its end, or raise what its caller is to be told."""
        handler = self._handlers.get(call.method)
        if handler is None:
            name = call.method.lstrip("/")
            raise UnimplementedError(f"{name} is not a method that this manager knows")
        await handler(call)

    def _handler(self, method: MethodDescriptor, servicer: object | None) -> _Handler:
        behaviour = _written(method, servicer) or _not_there(path(method), self._closed)
        rule, kind, takes_many = (
            rule_of(method),
            GetMessageClass(method.input_type),
            method.client_streaming,
        )
        gives_many = inspect.isasyncgenfunction(behaviour)
        is_of_nodes = rule.insecure or WORKER in rule.roles
        place = contextlib.nullcontext() if is_of_nodes else self._crowd
        call_kind = CLIENT_STREAMING if takes_many else SERVER_STREAMING if gives_many else UNARY
        read_only = is_read(method)

        async def handle(call: Call) -> None:
            caller = self._authorizer.authorize(rule, call.peer, call.metadata)
            if caller.passed_on_by:
                call.account = self._accounts.for_forwarded_call(call.peer, caller)
            call.admit(call_kind)
            context = CallContext(call, caller, rule, self._authorizer)
            with self._open_calls.holding(context):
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
        behaviour: Behaviour,
        request: Any,
        context: CallContext,
        call: Call,
    ) -> None:
        way = await self._way(method, context)
        answer = behaviour if way is None else partial(pass_on, method, way)
        async with contextlib.aclosing(answer(request, context)) as replies:
            async for reply in replies:
                context.check()
                await call.write(reply.SerializeToString())
        await call.finish()

    async def _way(
        self, method: MethodDescriptor, context: CallContext, within: float = PATIENCE_SECONDS
    ) -> aio.Channel | None:
        """The leader's channel, within these seconds; None where this manager is to answer.

        Raises as `context.check` where its caller is not one to be answered here.
        """
        way = None
        if self._leader is not None and not self._leader.is_here and goes_to_leader(method):
            passed_on = is_passed_on(context.invocation_metadata())
            way = await self._leader.find(within=within, passed_on=passed_on)
        context.answered_here = way is None
        context.check()
        return way

    async def _reply(
        self, method: MethodDescriptor, behaviour: Behaviour, request: Any, context: CallContext
    ) -> Any:
        """This manager's answer or the leader's; asked once more where that can do no harm."""
        until = self._clock.monotonic() + PATIENCE_SECONDS
        while True:
            way = await self._way(method, context, until - self._clock.monotonic())
            try:
                if way is None:
                    return await behaviour(request, context)
                return await only(pass_on(method, way, request, context))
            except UnavailableError as error:
                nothing_happened = isinstance(error, NotLeaderError) or is_read(method)
                if self._leader is None or method.client_streaming or not nothing_happened:
                    raise
                if is_passed_on(context.invocation_metadata()):
                    raise  # the manager that passed it on asks again
                if self._clock.monotonic() >= until:
                    if isinstance(error, NotLeaderError):  # whose sentence names nobody
                        await self._leader.find(within=0.0, passed_on=False)
                    raise
            await self._leader.pause()


def services() -> Iterator[ServiceDescriptor]:
    """Every service of the protos."""
    for name in _SERVED:
        file = importlib.import_module(f"{_GENERATED}{name}_pb2")
        yield from file.DESCRIPTOR.services_by_name.values()


def path(method: MethodDescriptor) -> str:
    """A method's name on the wire: /package.Service/Method."""
    return f"/{method.containing_service.full_name}/{method.name}"


def _owners(servicers: Iterable[object]) -> Iterator[tuple[str, object]]:
    """The full name of each service that each servicer serves."""
    known = {service.name: service.full_name for service in services()}
    for servicer in servicers:
        for base in type(servicer).__mro__:
            name = base.__name__.removesuffix("Servicer")
            if base.__module__.startswith(_GENERATED) and name in known:
                yield known[name], servicer


def _written(method: MethodDescriptor, servicer: object | None) -> Behaviour | None:
    """The servicer's own method; None where it only has the generated stand-in."""
    function = getattr(type(servicer), method.name, None)
    if function is None or function.__module__.startswith(_GENERATED):
        return None
    behaviour: Behaviour = getattr(servicer, method.name)
    return behaviour


def _not_there(name: str, closed: Callable[[], SwarmError] | None) -> Behaviour:
    async def refuse(request: Any, context: Any) -> Any:  # noqa: ARG001
        if closed:
            raise closed()
        raise UnimplementedError(f"{name.lstrip('/')} is not implemented by this manager yet")

    return refuse
