"""Update a service after checking that all managers support its options."""

from swarmd import api
from swarmd.api.settings import option_support
from swarmd.ctl.client.connection import Control
from swarmd.rpc.updates import update_object


async def update_service(
    control: Control, service: api.Service, request: api.UpdateServiceRequest
) -> api.UpdateServiceResponse:
    """Send an update for `service`, which is the version that the caller last read."""
    await option_support.check_managers(control.api.ListNodes, request.spec, service.spec)
    response: api.UpdateServiceResponse = await update_object(control.call, service, request)
    return response
