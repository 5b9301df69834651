"""Call any gRPC method by name, as an admin or with the roles of a user."""

import asyncio

import grpc
import pytest
from google.protobuf.message_factory import GetMessageClass
from grpc import aio

from swarmd import api
from swarmd.api.protos.access_pb2 import CreateGrantsRequest, Grant
from swarmd.rpc import accounts
from swarmd.rpc.handlers import iter_services, method_path
from swarmd.rules.labels import STACK
from swarmd.rules.settings import options
from swarmd.security.identity import UnixAccount

METHODS = {
    f"{service.name}.{method.name}": method
    for service in iter_services()
    for method in service.methods
}
VALUE = "correct-horse"


class Client:
    """Calls methods by name as the web process does for a user, or as an admin."""

    def __init__(self, channel, user: str = "") -> None:
        self.channel = channel
        self.metadata = [accounts.encode(UnixAccount(user))] if user else []

    def start(self, name: str, request=None, **fields):
        method = METHODS[name if "." in name else f"Control.{name}"]
        request = request or GetMessageClass(method.input_type)(**fields)
        streams = (method.client_streaming, method.server_streaming)
        kind = "_".join("stream" if is_stream else "unary" for is_stream in streams)
        stub = getattr(self.channel, kind)(
            method_path(method),
            request_serializer=type(request).SerializeToString,
            response_deserializer=GetMessageClass(method.output_type).FromString,
        )
        return stub(iter([request]) if streams[0] else request, metadata=self.metadata, timeout=60)

    async def call(self, name: str, request=None, **fields):
        call = self.start(name, request, **fields)
        return await (call.read() if hasattr(call, "read") else call)

    async def refusal(self, name: str, request=None, **fields) -> str:
        with pytest.raises(aio.AioRpcError) as caught:
            await self.call(name, request, **fields)
        assert grpc.StatusCode.PERMISSION_DENIED == caught.value.code(), (name, caught.value)
        return caught.value.details()

    async def grant(self, role, stack: str = "", user: str = "anna") -> "Client":
        run_as = ["www-data"] if role == Grant.DEPLOYER else []
        grant = Grant(user=user, role=role, stack=stack, run_as=run_as)
        await self.call("Access.CreateGrants", CreateGrantsRequest(grants=[grant]))
        return Client(self.channel, user)

    async def create_service(self, stack: str, name: str = "web", **container) -> api.Service:
        """Create a service. The keywords are container fields and service options."""
        values = {name: container.pop(name) for name in container.keys() & options.OPTIONS.keys()}
        container = {"image": "host", "command": ["true"], "env": [f"KEY={VALUE}"], **container}
        spec = api.ServiceSpec(
            annotations=named(stack, name),
            task={"container": container},
            replicated={"replicas": 1},
        )
        for option, text in values.items():
            options.set_option(spec, options.OPTIONS[option], text)
        return (await self.call("CreateService", spec=spec)).service

    async def create_config(self, stack: str) -> api.Config:
        spec = api.ConfigSpec(annotations=named(stack, "site"), data=VALUE.encode())
        return (await self.call("CreateConfig", spec=spec)).config

    async def wait_task(self, service: api.Service) -> api.Task:
        async with asyncio.timeout(60):
            while True:
                filters = {"service_ids": [service.id]}
                for task in (await self.call("ListTasks", filters=filters)).tasks:
                    return task


def named(stack: str, name: str) -> api.Annotations:
    return api.Annotations(name=f"{stack}_{name}", labels={STACK: stack})
