"""Call the Releases API, which managers have since release 0.3.0."""

from typing import Any

from swarmd.ctl.client.connection import Control
from swarmd.errors import UnimplementedError
from swarmd.rpc.lists import get_status_name


async def call_releases(control: Control, method: str, request: Any) -> Any:
    """Call a method, and explain the error that an older manager returns."""
    try:
        return await getattr(control.releases, method)(request)
    except Exception as error:
        details: str = getattr(error, "details", str)() or ""
        # Some invalid updates, such as a change of the mode, have the same status.
        if get_status_name(error) != "UNIMPLEMENTED" or "v1.Releases" not in details:
            raise
        raise UnimplementedError(
            "revision history, dry runs and canary updates need swarmd 0.3.0 on every manager:"
            " upgrade the managers"
        ) from error
