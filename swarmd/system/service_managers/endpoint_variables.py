"""The environment variables by which the node and a stack's Supervisor endpoint find each other."""

from collections.abc import Iterable
from typing import Final

ENDPOINT_VARIABLE: Final = "SUPERVISOR_ENDPOINT"
"""The variable of the endpoint's service, which identifies the stack of a supervisord.conf."""
PLUGIN_VARIABLE: Final = "SWARMD_SUPERVISOR_URL"
"""The URL of the supervisord that runs the endpoint. Plugins before 0.7.0 do not set it."""


def is_endpoint(environment: Iterable[str]) -> bool:
    """Return whether these NAME=VALUE entries are those of an endpoint's service."""
    return any(entry.startswith(f"{ENDPOINT_VARIABLE}=") for entry in environment)
