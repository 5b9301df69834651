"""Read the deployments and domains that the dashboard shows with each stack.

Neither can be watched, so the feed polls them. The manager filters both by the caller's roles.
"""

import asyncio
import time
from collections.abc import Mapping
from typing import Any, Final

from grpc import aio

from swarmd.api import services, times
from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsStub
from swarmd.api.protos.proxy_pb2 import DomainStatus, ListDomainsRequest
from swarmd.api.protos.proxy_pb2_grpc import ProxyStub
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rules.display import commits, words
from swarmd.rules.display.domains import awaits_retry, display_issuer
from swarmd.rules.releases import deployments
from swarmd.rules.releases.reports import summarize
from workers.web.dashboard.views import View

_MAX_STAGED: Final = 20
_MAX_FOLLOWED: Final = 10  # each is a concurrent call, which counts against the user's budget
_LOG_LINES: Final = 5
CALL_OPTIONS: Final = {"timeout": 30.0, "metadata": (NO_RECEIVE_LIMIT,)}


async def read_deployments(channel: aio.Channel, previous: Mapping[str, View]) -> dict[str, View]:
    """Return the retained deployments by ID, with the progress of those that are active."""
    stub: Any = DeploymentsStub(channel)
    listed = (
        await stub.ListDeployments(messages.ListDeploymentsRequest(), **CALL_OPTIONS)
    ).deployments
    views = {}
    for deployment in listed:
        known = previous.get(deployment.id)
        if known and not known["active"]:
            views[deployment.id] = known
        else:
            views[deployment.id] = _deployment_view(deployment)

    async def add_progress(deployment: Deployment) -> None:
        version = deployment.meta.version.index
        request = messages.GetDeploymentRequest(id=deployment.id, known_version=version)
        response = await stub.GetDeployment(request, **CALL_OPTIONS)
        if response.deployment.meta.version.index == version:
            shown = {view["service"]: view for view in map(_progress_view, response.progress)}
            staged = (item for item in response.deployment.members if item.pending and item.staged)
            waiting = [_staged_view(item.name) for item in staged if item.name not in shown]
            views[deployment.id]["progress"] = [*shown.values(), *waiting[:_MAX_STAGED]]
        elif deployment.id in previous:  # the response to a change has no progress
            views[deployment.id]["progress"] = previous[deployment.id]["progress"]

    active = [deployment for deployment in listed if deployments.is_active(deployment)]
    await asyncio.gather(*map(add_progress, active[:_MAX_FOLLOWED]))
    return views


def _deployment_view(deployment: Deployment) -> View:
    is_active = deployments.is_active(deployment)
    return {
        "id": deployment.id,
        "stacks": deployments.stacks(deployment) or [""],
        "command": _describe_command(deployment),
        "author": deployment.origin.author,
        "state": deployments.state_name(deployment),
        "active": is_active,
        "cause": words.brief_error(deployment.cause),
        "output": [line for item in deployment.failures[:1] for line in item.output[-_LOG_LINES:]],
        "started": times.seconds(deployment.meta.created_at),
        "finished": None if is_active else times.seconds(deployment.since),
        "commit": commits.describe(deployment.commit),
        "progress": [],
    }


def _describe_command(deployment: Deployment) -> str:
    command = deployments.command(deployment)
    if command.startswith("stack "):  # The card has the stack's name.
        return command.removeprefix("stack ")
    return f"{command} {deployment.subject}"


def _staged_view(name: str) -> View:
    summary = "waiting for an earlier step"
    return {"service": name, "summary": summary, "reasons": [], "done": 0, "desired": 1}


def _progress_view(entry: messages.GetDeploymentResponse.Progress) -> View:
    summary = summarize(entry.service, deployments.to_progress(entry))
    done = entry.converged
    if entry.is_converged:
        summary += ", checking that they stay up"
    elif services.update_in_progress(entry.service):
        done = entry.updated
    elif entry.updated < entry.converged == entry.desired:  # such as for a dependency
        summary, done = f"{summary}, waiting to be updated", entry.updated
    return {
        "service": entry.service.spec.annotations.name,
        "summary": summary,
        "reasons": list(entry.reasons),
        "done": done,
        "desired": entry.desired,
    }


async def read_domains(channel: aio.Channel) -> dict[str, View]:
    """Return the domains by service ID and name, because two services can claim one name."""
    stub: Any = ProxyStub(channel)
    reply = await stub.ListDomains(ListDomainsRequest(), **CALL_OPTIONS)
    return {
        f"{status.service_id}/{status.name}{status.path}": _domain_view(
            status, list(reply.problems)
        )
        for status in reply.domains
    }


def _domain_view(status: DomainStatus, problems: list[str]) -> View:
    return {
        "name": status.name + status.path,
        "service": status.service_id,
        "redirect": status.redirect,
        "issuer": display_issuer(status),
        "expires": status.expires_at,
        "retry": status.next_attempt_at if awaits_retry(status, time.time()) else None,
        "errors": [*problems, *status.errors],
    }
