"""The names of the node's subprocesses."""

from typing import Final

AGENT_WORKER: Final = "agent"
MANAGER_WORKER: Final = "manager"
ETCD_WORKER: Final = "etcd"
WEB_WORKER: Final = "web"
NAMES_WORKER: Final = "names"
STOP_ORDER: Final = (WEB_WORKER, AGENT_WORKER, MANAGER_WORKER, ETCD_WORKER, NAMES_WORKER)
"""The agent sends its final statuses to the manager, which in turn needs etcd."""
