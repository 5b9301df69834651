"""Decide whether the cluster is well enough for a roll to continue."""

from collections.abc import Iterable, Iterator, Mapping

from swarmd import api
from swarmd.api import nodes, services
from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.servers import proxies
from swarmd.rpc.states import read_states
from swarmd.rules.replicas.state import WORKING
from swarmd.rules.scheduling import node_problems


async def read_services(control: Control) -> list[ServiceState]:
    """Return the states of all services except jobs."""
    jobs = {item.id for item in await list_all(control, "service") if services.is_job(item)}
    request = ListStatesRequest(max_replicas=services.MAX_TASKS)
    states = await read_states(control.channel, request)
    return [item for item in states if item.service_id not in jobs and not item.has_schedule]


def count_working(states: Iterable[ServiceState]) -> dict[str, int]:
    """Return the number of working replicas of each service that has any."""
    return {item.service_id: count for item in states if (count := _working(item))}


def _working(state: ServiceState) -> int:
    # A replica in a crash loop is running at some moments.
    looping = sum(item.is_serving and item.has_problem for item in state.replicas)
    return min(state.running - looping, state.desired)


def worsened_services(states: Iterable[ServiceState], before: Mapping[str, int]) -> Iterator[str]:
    """Describe the services that have fewer working replicas than before."""
    for item in states:
        if item.state not in WORKING and _working(item) < before.get(item.service_id, 0):
            yield ": ".join(filter(None, (f"{item.name} is {item.state}", item.reason)))


def why_skipped(node: api.Node) -> str:
    """Return why a roll leaves the node alone, or "" if it does not."""
    if nodes.is_down(node) and nodes.is_drained(node) and not nodes.is_manager(node):
        return "it is down and drained"
    return "it does not run swarmd" if nodes.is_described(node) and nodes.is_foreign(node) else ""


async def read_faults(control: Control, members: Iterable[api.Node]) -> dict[str, str]:
    """Describe each node that is degraded or whose proxy is down, by its ID."""
    faults, proxy_errors = {}, await proxies.read_errors(control)
    for node in members:
        name = display_name(node)
        if node_problems.is_degraded(node):
            faults[node.id] = f"{name} is degraded: {node_problems.summaries(node)[0]}"
        elif cause := proxy_errors.get(node.description.hostname):
            faults[node.id] = f"the proxy of {name} is down: {cause}"
    return faults


def unready_nodes(members: Iterable[api.Node]) -> Iterator[str]:
    """Describe the nodes that are away."""
    for node in (node for node in members if not why_skipped(node)):
        name = display_name(node)
        is_reachable = node.manager_status.reachability == api.RaftMemberStatus.REACHABLE
        if nodes.is_manager(node) and not is_reachable:
            yield f"manager {name} is unreachable, which puts the quorum at risk"
        elif not nodes.is_ready(node) or nodes.announced_shutdown(node):
            yield ": ".join(filter(None, (f"{name} is not ready", node.status.message)))
