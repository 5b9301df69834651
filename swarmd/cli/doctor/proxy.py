"""Check the nginx of a node that runs the HTTPS proxy."""

import os
from collections.abc import Iterator

from swarmd.api.protos.proxy_pb2 import SiteTable
from swarmd.cli.doctor.findings import Finding, ok, skipped, warning
from swarmd.cli.node_report import NodeReport
from swarmd.config import NodeConfig
from swarmd.features import nginx_program
from swarmd.rules.networking.proxy_settings import MIN_NGINX
from swarmd.state import cache_files, mirror
from swarmd.state.state_dir import StateDir


def is_selected(config: NodeConfig) -> bool:
    """Return whether the node tries to run the proxy, or will after its next start."""
    state_dir = StateDir(config.state_dir)
    path = state_dir.proxy_sites
    cached = cache_files.load(SiteTable, path, lambda: mirror.read(path))
    return bool(cached and cached.format) or os.path.exists(state_dir.volatile.nginx)  # noqa: PTH110


def check_proxy(config: NodeConfig) -> Iterator[Finding]:
    """Check nginx's version, its ports and whether it has loaded the installed updates."""
    if os.geteuid() != 0 or not is_selected(config):
        yield skipped(f"not in use here; it needs root and nginx {MIN_NGINX} or later")
        return
    try:
        version = ".".join(map(str, nginx_program.find_nginx()[1])) or "of an unknown version"
        yield ok(f"nginx {version} is installed; the minimum is {MIN_NGINX}")
    except nginx_program.NoUsableNginxError as cause:
        yield warning(cause.problem, cause.fix)
    state_dir = StateDir(config.state_dir)
    if master := nginx_program.find_listening_master(state_dir.volatile.nginx):
        yield ok(f"nginx (PID {master.pid}) listens on ports 80 and 443")
        if replaced := nginx_program.replaced_files(master):
            yield warning(
                f"nginx still uses the previous {', '.join(replaced)}",
                "a running node switches within a minute; otherwise, see `swarmd logs`",
            )
    elif conflict := nginx_program.find_conflict(state_dir.volatile.nginx):
        yield warning(*conflict)
    elif NodeReport.read(state_dir).alive:
        yield warning("nginx is not running", "correct the cause, which `swarmd logs` shows")
