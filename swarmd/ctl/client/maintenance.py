"""Calls to the Maintenance service, which older managers lack."""

from typing import Any

from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.older_releases import call_or_explain


async def call(control: Control, method: str, request: Any, since: str = "0.3.0") -> Any:
    """Call a method, and explain the error if the leader does not implement it."""
    message = f"the manager does not support this command: upgrade all managers to {since}"
    return await call_or_explain(getattr(control.maintenance, method)(request), message)
