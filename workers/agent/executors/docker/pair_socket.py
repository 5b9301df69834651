"""Serve a manager's Engine API to the containers of the Docker Engine that it is paired with.

That engine is a worker, so its own socket does not show the cluster. The dispatcher mounts this one
instead. As for the node's own containers, a relay keeps it open while swarmd restarts.
"""

import socket
import subprocess
from pathlib import Path

from swarmd import api
from swarmd.api import nodes
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.rules.scheduling import pairs
from workers.agent.executors.docker import cluster_socket

log = get_logger(__name__)


def update(node: api.Node, config: NodeConfig) -> None:
    """Start or stop the relay, according to the node's labels. This call blocks."""
    path, engine_api = pairs.socket_path(node.id), cluster_socket.find_engine_api(config)
    try:
        if not (nodes.is_manager(node) and pairs.PARTNER in node.spec.annotations.labels):
            path.unlink(missing_ok=True)
        elif engine_api is None:
            log.warning("containers that mount the Docker socket need one in --listen-engine-api")
        elif not _is_listening(path):
            cluster_socket.start_relay(path, engine_api, original=cluster_socket.DOCKER_SOCKET)
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("failed to update the Docker socket relay", extra=fields(reason=error))


def _is_listening(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(1.0)
        try:
            client.connect(str(path))
        except (ConnectionRefusedError, FileNotFoundError):
            return False
    return True
