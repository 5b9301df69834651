"""The environment of what the parent starts: its own, without what is its own alone."""

import sysconfig
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import swarmd
from swarmd.ipc.environment import PREFIX

_KEPT_BACK: Final = ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC")


def child_environment(inherited: Mapping[str, str]) -> dict[str, str]:
    """The parent's environment without its options, which may be secrets."""
    kept = {
        name: value
        for name, value in inherited.items()
        if not name.startswith(PREFIX) and name not in _KEPT_BACK
    }
    return {
        # gRPC's own resolver waits for the DNS server also where /etc/hosts has the name.
        "GRPC_DNS_RESOLVER": "native",
        **with_import_path(kept),
        "GRPC_ENABLE_FORK_SUPPORT": "0",  # its handlers crash what a worker forks, before exec
    }


def with_import_path(environment: Mapping[str, str]) -> dict[str, str]:
    """See to it that a worker runs the same tree as the parent, where that is not installed."""
    tree = str(Path(swarmd.__file__).resolve().parent.parent)
    if tree == str(Path(sysconfig.get_path("purelib")).resolve()):
        return dict(environment)
    rest = environment.get("PYTHONPATH", "")
    return {**environment, "PYTHONPATH": f"{tree}:{rest}" if rest else tree}
