"""Build the environment of a node's processes."""

from collections.abc import Mapping
from typing import Final

from swarmd.ipc.environment import PREFIX

_SYSTEMD_VARIABLES: Final = ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC")
_PYTHON_LOCATIONS: Final = ("PYTHONHOME", "PYTHONNOUSERSITE", "PYTHONPATH", "PYTHONUSERBASE")


def node_environment(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the environment with swarmd's own settings for Python and gRPC."""
    kept = {name: value for name, value in inherited.items() if _is_kept(name, value)}
    return kept | {
        "PYTHONUTF8": "1",
        # gRPC's default resolver waits for DNS even if the name is in /etc/hosts.
        "GRPC_DNS_RESOLVER": "native",
        "GRPC_ENABLE_FORK_SUPPORT": "0",  # gRPC's fork handlers crash children before exec
    }


def child_environment(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of the parent's children, without options, which may be secret."""
    variables = node_environment(inherited)
    return {name: value for name, value in variables.items() if not name.startswith(PREFIX)}


def _is_kept(name: str, value: str) -> bool:
    if name.startswith(("PYTHON", "GRPC_")):
        return name in _PYTHON_LOCATIONS
    if name.startswith(("LANG", "LC_")):
        return value.isascii()  # Tasks get the locale, and their variables must be UTF-8.
    return name not in _SYSTEMD_VARIABLES
