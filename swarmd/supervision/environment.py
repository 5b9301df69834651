"""Build the environment of the processes that the parent starts."""

import sysconfig
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import swarmd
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
        **with_import_path(kept),
        "GRPC_ENABLE_FORK_SUPPORT": "0",  # gRPC's fork handlers crash children before exec
    }


def with_import_path(environment: Mapping[str, str]) -> dict[str, str]:
    """Add the source tree to PYTHONPATH if swarmd is not running from site-packages."""
    source_root = str(Path(swarmd.__file__).resolve().parent.parent)
    if source_root == str(Path(sysconfig.get_path("purelib")).resolve()):
        return dict(environment)
    existing = environment.get("PYTHONPATH", "")
    return {**environment, "PYTHONPATH": f"{source_root}:{existing}" if existing else source_root}
