"""A service that a deployer may create, and the grant and calls of the deployer ci."""

from google.protobuf import json_format

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.rules import grants, labels
from swarmd.rules.settings import options
from swarmd.security.identity import UnixAccount
from tests.support.nodes.role_client import METHODS
from tests.support.objects import builders
from workers.manager.control.access import methods
from workers.manager.control.access.permissions import Permissions, RefusedError
from workers.manager.control.access.requests import Request


def service(name="shop_web", stack="shop", *, container=None, task=None, ports=(), **values):
    """Build a service that a deployer may create, and apply changes to it."""
    result = builders.service(name, labels={labels.STACK: stack} if stack else {})
    spec = result.spec
    spec.task.container.user = "www"
    json_format.ParseDict({"container": container or {}, **(task or {})}, spec.task)
    for published, target in ports:
        spec.endpoint.ports.add(published_port=published, target_port=target)
    for option, text in {"sandbox": "true", **values}.items():
        options.set_option(spec, options.OPTIONS[option], text)
    return result


def grant(stack="shop", user="ci", ports=(), run_as=("www", "1000"), **limits) -> Grant:
    result = Grant(id=f"{user} {stack}", user=user, role=Grant.DEPLOYER, stack=stack, run_as=run_as)
    result.ports.extend(Grant.PortRange(first=port, last=port) for port in ports)
    if limits:
        grants.set_limits(result, Grant.Limits(**limits))
    return result


def permissions(store) -> Permissions:
    return Permissions(UnixAccount("ci"), store.view().grants.find())


def refusal(store, method: str, message) -> str:
    """Return why user ci's call is refused, or ""."""
    request = Request(store.view(), permissions(store), METHODS[method], message)
    try:
        methods.get_rule(request.method).check(request)
    except RefusedError as error:
        return str(error)
    return ""


def create(store, new) -> str:
    return refusal(store, "Control.CreateService", api.CreateServiceRequest(spec=new.spec))
