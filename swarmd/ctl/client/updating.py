"""Update a service."""

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.rpc.updates import update_object


async def update_service(
    control: Control, service: api.Service, request: api.UpdateServiceRequest
) -> api.UpdateServiceResponse:
    """Send an update for `service`, which is the version that the caller last read."""
    response: api.UpdateServiceResponse = await update_object(control.call, service, request)
    return response
