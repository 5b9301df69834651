"""The combined routes of all endpoints that need a manager."""

from typing import Final

from workers.web.engine_api import (
    attachments,
    events,
    host_exec,
    host_processes,
    host_stats,
    info,
    logs,
    networks,
    nodes,
    payloads,
    services,
    swarm,
    tasks,
    volumes,
)

ROUTES: Final = (
    *info.ROUTES,
    *swarm.ROUTES,
    *nodes.ROUTES,
    *services.ROUTES,
    *tasks.ROUTES,
    *logs.ROUTES,
    *payloads.ROUTES,
    *networks.ROUTES,
    *attachments.ROUTES,
    *volumes.ROUTES,
    *events.ROUTES,
    *host_processes.ROUTES,
    *host_exec.ROUTES,
    *host_stats.ROUTES,
)
