"""Read and change the cluster settings that swarmd adds to SwarmKit's."""

from collections.abc import Mapping

from swarmd.api.protos.settings_pb2 import GetSettingsRequest, UpdateSettingsRequest
from swarmd.ctl.client.connection import Control
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.lists import get_status_name


async def get_settings(control: Control) -> dict[str, str]:
    """Return the settings by name, without credentials. Older managers have none."""
    try:
        response = await control.cluster_settings.GetSettings(GetSettingsRequest())
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            return {}
        raise
    return dict(sorted(response.values.items()))


async def update_settings(control: Control, values: Mapping[str, str]) -> None:
    """Change the given settings, all or none."""
    try:
        await control.cluster_settings.UpdateSettings(UpdateSettingsRequest(values=values))
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            message = "this setting needs swarmd 0.3.0 on every manager: upgrade the managers"
            raise FailedPreconditionError(message) from error
        raise
