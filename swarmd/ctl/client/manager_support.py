"""A check for options that an older leader would store and then ignore."""

from swarmd import api
from swarmd.api import node_loss
from swarmd.ctl.client.connection import Control


async def check_managers(control: Control, spec: api.ServiceSpec) -> None:
    """Raise FailedPreconditionError if the spec has a node-loss policy that a manager lacks."""
    if node_loss.has_policy(spec):
        response = await control.api.ListNodes(node_loss.managers_request())
        node_loss.check_managers(response.nodes)
