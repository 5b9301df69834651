"""Apply roles to each call: check the request, filter the responses and record the outcome."""

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from swarmd.api.protos.exec_pb2 import RunOneOffRequest
from swarmd.errors import NotFoundError, PermissionDeniedError
from swarmd.rpc.authorize import CallContext
from swarmd.rpc.forward import REPLICATION_POLL_SECONDS, REPLICATION_POLLS, requires_leader
from swarmd.rpc.handlers import ServicerMethod
from swarmd.store import Store
from workers.manager.control.access import methods, targets
from workers.manager.control.access.audit import Audit
from workers.manager.control.access.permissions import Permissions, RefusedError
from workers.manager.control.access.requests import Request
from workers.manager.control.access.responses import Filter
from workers.manager.control.access.supplies import Supplies
from workers.manager.control.service_writes import get_origin

_INLINE_BYTES: Final = 64 << 10  # filtering a larger response would stall the event loop


class Gate:
    """The policy of a manager's server, for callers on the control socket and the user socket."""

    def __init__(self, store: Store, audit: Audit, supplies: Supplies) -> None:
        self._store = store
        self._audit = audit
        self._supplies = supplies
        self._filter_thread = asyncio.Lock()  # leaves the other threads to the store
        self._capacity = asyncio.Lock()  # held from a check of --max-replicas until the change

    def wrap(self, method: MethodDescriptor, implementation: ServicerMethod) -> ServicerMethod:
        """Return a method of the same kind that applies the caller's roles."""
        wrapper = self._stream if inspect.isasyncgenfunction(implementation) else self._unary
        return partial(wrapper, method, implementation)

    async def _unary(
        self,
        method: MethodDescriptor,
        implementation: ServicerMethod,
        argument: Any,
        context: CallContext,
    ) -> Any:
        serve = partial(self._serve, method, implementation, argument, context)
        if not (methods.get_rule(method).is_change and self._is_capped(context)):
            return await serve()

        async def serve_alone() -> Any:
            async with self._capacity:
                return await serve()

        # A change continues if its client disconnects, so the lock must too.
        return await asyncio.shield(serve_alone())

    def _is_capped(self, context: CallContext) -> bool:
        if context.caller.account is None:
            return False
        held = Permissions(context.caller.account, self._store.view().grants.find()).grants
        return any(grant.limits.max_replicas for grant in held)

    async def _serve(
        self,
        method: MethodDescriptor,
        implementation: ServicerMethod,
        argument: Any,
        context: CallContext,
    ) -> Any:
        async with self._recording_refusals(context):
            request, argument, limits = await self._admit(method, argument, context)
            change = self._describe_change(method, request)
            response = await implementation(argument, context)
            await self._record(change, response, context)
            return await self._filter(request, response, limits)

    async def _stream(
        self,
        method: MethodDescriptor,
        implementation: ServicerMethod,
        argument: Any,
        context: CallContext,
    ) -> AsyncIterator[Any]:
        async with self._recording_refusals(context), contextlib.AsyncExitStack() as creation:
            if isinstance(argument, RunOneOffRequest) and self._is_capped(context):
                await creation.enter_async_context(self._capacity)
            request, argument, limits = await self._admit(method, argument, context)
            await self._record(self._describe_change(method, request), None, context)
            async with contextlib.aclosing(implementation(argument, context)) as responses:
                async for response in responses:
                    await creation.aclose()
                    if (visible := await self._filter(request, response, limits)) is not None:
                        yield visible

    async def _admit(
        self, method: MethodDescriptor, argument: Any, context: CallContext
    ) -> tuple[Any, Any, Permissions | None]:
        """Check a call. Return its first message, its argument, and the limits of a non-admin."""
        request = argument
        if method.client_streaming:
            request = await anext(argument, GetMessageClass(method.input_type)())
            argument = _prepend(request, argument)
        if context.caller.account is None:
            return request, argument, None
        tx = self._store.view()
        permissions = Permissions(context.caller.account, tx.grants.find())
        if method.client_streaming or method.server_streaming:
            context.check_roles = partial(self._check_not_revoked, permissions)
        if permissions.is_admin:
            return request, argument, None
        if not permissions.grants:
            raise permissions.refuse("use this cluster", "a role (`swarmctl role grant`)")
        permissions.supplied = self._supplies.of_user(permissions.user)
        await self._check(Request(tx, permissions, method, request))
        return request, argument, permissions

    async def _check(self, request: Request) -> None:
        """Apply the method's rule. A new object may take a moment to reach a follower."""
        check = methods.get_rule(request.method).check
        for _ in range(0 if requires_leader(request.method) else REPLICATION_POLLS):
            with contextlib.suppress(NotFoundError):
                return check(request)
            await self._store.clock.sleep(REPLICATION_POLL_SECONDS)
        return check(request)

    def _check_not_revoked(self, permissions: Permissions) -> None:
        stored = self._store.view().grants
        if any(stored.get(grant.id) is None for grant in permissions.grants):
            raise PermissionDeniedError(
                f"permission denied: a role of {permissions.user} was revoked or changed"
            )

    async def _filter(self, request: Any, response: Any, limits: Permissions | None) -> Any:
        if limits is None:
            return response
        await self._supplies.observe(limits, request, response)
        apply = Filter(self._store.view(), limits).apply
        if response.ByteSize() <= _INLINE_BYTES:
            return apply(response)
        async with self._filter_thread:
            return await asyncio.to_thread(apply, response)

    def _describe_change(self, method: MethodDescriptor, request: Any) -> targets.Change | None:
        """Describe a call that the journal records. Without roles, it records no requests."""
        tx = self._store.view()
        if methods.get_rule(method).is_change and tx.grants.find():
            return targets.describe_change(tx, method, request)
        return None

    async def _record(
        self, change: targets.Change | None, response: Any, context: CallContext
    ) -> None:
        if (
            change is not None
            and (services := targets.changed_services(change, response)) is not None
        ):
            text = f"by {get_origin(self._store.view(), context).author}: {change.action}"
            # The change is committed, so a client must not avoid the entry by disconnecting.
            await asyncio.shield(
                self._audit.request(text, context.caller.node_id, services.items())
            )

    @contextlib.asynccontextmanager
    async def _recording_refusals(self, context: CallContext) -> AsyncIterator[None]:
        try:
            yield
        except RefusedError as error:
            caller = context.caller
            await asyncio.shield(self._audit.refusal(caller.user, str(error), caller.node_id))
            raise


async def _prepend(first: Any, rest: AsyncIterator[Any]) -> AsyncIterator[Any]:
    yield first
    async for message in rest:
        yield message
