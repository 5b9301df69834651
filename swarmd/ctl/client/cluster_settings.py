"""Read and change the cluster settings that swarmd adds to SwarmKit's."""

from collections.abc import Mapping

from swarmd.api.protos.settings_pb2 import GetSettingsRequest, UpdateSettingsRequest
from swarmd.api.settings import kinds
from swarmd.api.settings.cluster_settings import DEFINITIONS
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
    supported = await get_settings(control)
    if missing := [DEFINITIONS[name] for name in values if name not in supported]:
        version = kinds.SINCE[missing[0].feature or "setting"]
        raise FailedPreconditionError(
            f"{missing[0].flag} needs swarmd {version} on every manager: upgrade the managers"
        )
    await control.cluster_settings.UpdateSettings(UpdateSettingsRequest(values=values))
