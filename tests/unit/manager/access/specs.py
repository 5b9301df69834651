"""A service that a deployer may create."""

from google.protobuf import json_format

from swarmd.api import labels
from swarmd.api.settings import options
from tests.support import builders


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
