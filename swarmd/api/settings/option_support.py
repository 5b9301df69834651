"""Checks that keep a manager of an older release from ignoring a service option.

A current leader validates specs itself. An older one stores any label, so clients check too.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence

from swarmd import api
from swarmd.api import nodes
from swarmd.api.settings import kinds, options
from swarmd.api.settings.node_reports import wait_for_reports
from swarmd.api.settings.options import Option, Scope
from swarmd.errors import FailedPreconditionError

ListNodes = Callable[[api.ListNodesRequest], Awaitable[api.ListNodesResponse]]


def required(spec: api.ServiceSpec, old: api.ServiceSpec | None = None) -> list[Option]:
    """Return the options in use that need a recent release, except for those that `old` uses."""
    used = options.with_features(options.of_service(spec), spec.task.container)
    stored = required(old) if used and old is not None else []
    return [option for option in used if option not in stored]


async def check_managers(
    list_nodes: ListNodes, spec: api.ServiceSpec, old: api.ServiceSpec | None = None
) -> None:
    """Raise FailedPreconditionError if a manager would ignore a newly used option."""
    await check_options(list_nodes, required(spec, old))


async def check_options(list_nodes: ListNodes, needed: Sequence[Option]) -> None:
    """Raise FailedPreconditionError if a manager would ignore one of these options."""
    if not needed:
        return
    filters = api.ListNodesRequest.Filters(roles=[api.NodeRole.MANAGER])

    async def list_managers() -> Sequence[api.Node]:
        return (await list_nodes(api.ListNodesRequest(filters=filters))).nodes

    managers = await wait_for_reports(list_managers)
    for option in needed:
        outdated = [node for node in managers if _lacks(node, option)]
        if hosts := sorted(node.description.hostname or node.id for node in outdated):
            raise FailedPreconditionError(
                f"{option.label} needs swarmd {kinds.SINCE[option.feature]} on every manager:"
                f" upgrade {', '.join(hosts)}"
            )


def why_cannot_manage(node: api.Node, services: Iterable[api.Service]) -> str:
    """Return why the node would ignore an option of a stored service as the leader, or ""."""
    for service in services:
        for option in required(service.spec):
            if _lacks(node, option):
                return (
                    f"service {service.spec.annotations.name} uses {option.label}, which needs"
                    f" swarmd {kinds.SINCE[option.feature]}: upgrade the node first"
                )
    return ""


def _lacks(node: api.Node, option: Option) -> bool:
    if option.scope is Scope.PROCESS and nodes.is_foreign(node):
        return False  # swarmd workers in a Docker swarm apply these options themselves
    return nodes.is_described(node) and not options.is_supported(option, node)
