"""What `deploy` checks and prints for the services that it adds to a stack."""

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from swarmd import api
from swarmd.api import images, nodes
from swarmd.api.protos.programs_pb2 import GetTargetsRequest
from swarmd.common.clock import SystemClock
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_named, list_stack_objects
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.stacks import data_owners, new_volumes, unsafe_programs
from swarmd.errors import FailedPreconditionError
from swarmd.rules.display import host_defaults, words
from swarmd.rules.lifecycle import stopping
from swarmd.rules.scheduling.engines import EngineKind


async def check(
    control: Control, stack: Stack, project: Path, members: Sequence[api.Node], *, waits: bool
) -> None:
    """Raise SwarmError if a service is unsafe, has no engine, or its data is ambiguous."""
    existing = await list_stack_objects(control, "service", stack.name)
    await data_owners.check(control, stack.services.values(), existing)
    new = {
        name: spec
        for name, spec in stack.services.items()
        if not (name in existing or stopping.is_off(spec))
    }
    containers = [name for name in new if not images.is_host(new[name].task.container.image)]
    processes = [spec for name, spec in new.items() if name not in containers]
    await unsafe_programs.check(control, processes, project)
    if containers and not any(map(_may_run_containers, members)):
        problem = (
            f"no server has Docker Engine, which {words.listed(containers)} would need. Install"
            " Docker and run `swarmd restart`, or use `image: host` for a program that is installed"
            " on the server"
        )
        if waits:
            raise FailedPreconditionError(problem)
        warn(problem)
    added = [stack.services[name] for name in containers]
    node_id = await _find_local_node(control) if added else ""
    list_nodes = partial(list_all, control, "node")
    for text in await new_volumes.check(added, list_nodes, SystemClock(), node_id):
        warn(text)
    if node_id:  # A remote client's engine has other containers.
        for text in await asyncio.to_thread(new_volumes.describe_anonymous, stack.name, containers):
            warn(text)
    if await list_named(control, "service", [stack.name]):
        warn(
            f"a separate program is also named {stack.name}, and keeps running. If the"
            f" stack replaces it, run `swarmd rm service/{stack.name}`"
        )


async def _find_local_node(control: Control) -> str:
    """Return the ID of the node on the client's host, or "" for a remote client."""
    if control.settings.hosts:
        return ""
    node = await control.programs.GetTargets(GetTargetsRequest())
    return str(node.node_id)


def _may_run_containers(node: api.Node) -> bool:
    """Return False if the node has reported that it runs only host processes."""
    has_processes = nodes.has_engine(node, EngineKind.SUPERVISOR)
    return nodes.has_engine(node, EngineKind.DOCKER) or not has_processes


async def describe(control: Control, specs: Sequence[api.ServiceSpec]) -> dict[str, list[str]]:
    """Return a line for each host process, whose defaults differ from those of `start`."""
    processes = [spec for spec in specs if images.is_host(spec.task.container.image)]
    if not processes:
        return {}
    node = await control.programs.GetTargets(GetTargetsRequest())
    node_user = node.user or "the user of swarmd"
    places = {spec.annotations.name: host_defaults.describe(spec, node_user) for spec in processes}
    return {name: [f"runs as {user}, in {directory}"] for name, (user, directory) in places.items()}
