"""Size limits of secrets and configs, checked by both managers and clients."""

from typing import Final

SIZE_LIMITS: Final = {"secret": 500 * 1024, "config": 1000 * 1024}
"""SwarmKit's exclusive limits. A task's secrets and configs are sent in a single message."""
DRIVER_ERROR: Final = (
    "secret drivers are not supported: pipe the value into `swarmctl secret create NAME -`, or"
    " give a stack's secret a `file` or an `environment` variable"
)


def size_error(kind: str, count: int) -> str:
    """Return the error message for an invalid size, or "" if the size is valid."""
    limit = SIZE_LIMITS[kind]
    if 0 < count < limit:
        return ""
    return f"{kind} data must be larger than 0 and less than {limit} bytes"
