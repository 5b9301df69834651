"""Explain the error of a manager that is too old for a call."""

from collections.abc import Awaitable
from typing import Any

from swarmd.errors import UnimplementedError
from swarmd.rpc.lists import get_status_name


async def call_or_explain(call: Awaitable[Any], message: str) -> Any:
    """Return the response, or raise UnimplementedError if the manager lacks the method."""
    try:
        return await call
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":
            raise UnimplementedError(message) from error
        raise
