"""Build the environment of the processes that the parent starts."""

from collections.abc import Mapping
from typing import Final

from swarmd.ipc.environment import PREFIX

_SYSTEMD_VARIABLES: Final = ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC")


def child_environment(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without systemd's variables and options, which may be secret."""
    kept = {
        name: value
        for name, value in inherited.items()
        if not name.startswith(PREFIX) and name not in _SYSTEMD_VARIABLES
    }
    return {
        # gRPC's default resolver waits for DNS even if the name is in /etc/hosts.
        "GRPC_DNS_RESOLVER": "native",
        **kept,
        "GRPC_ENABLE_FORK_SUPPORT": "0",  # gRPC's fork handlers crash children before exec
    }
