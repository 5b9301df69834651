"""Calls to the Maintenance service, which older managers lack."""

from typing import Any

from swarmd.ctl.client.connection import Control
from swarmd.errors import UnimplementedError
from swarmd.rpc.lists import get_status_name


async def call(control: Control, method: str, request: Any, since: str = "0.3.0") -> Any:
    """Call a method, and explain the error if the leader does not implement it."""
    try:
        return await getattr(control.maintenance, method)(request)
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            message = f"the manager does not support this command: upgrade all managers to {since}"
            raise UnimplementedError(message) from error
        raise
