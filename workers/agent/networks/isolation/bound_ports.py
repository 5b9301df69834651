"""Keep other machines from bypassing a host process's published port, or its bind address.

A host process usually listens on all addresses, whichever address its port is published on. The
rules match its sockets by cgroup, so other programs can use the same port number at other
addresses. They have their own table, because a port in host mode needs no overlay network.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FoundService
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules import labels
from swarmd.rules.networking import addresses, listening
from swarmd.rules.networking.private_networks import shares_host_network
from swarmd.rules.runtime import host_tasks
from swarmd.rules.settings import options
from workers.agent.executors.supervisor.port_allocator import PORT_RANGE
from workers.agent.networks.isolation import processes, ruleset
from workers.agent.networks.isolation.process_table import ProcessTable
from workers.agent.networks.overlay import desired
from workers.common.nftables.rules import delete_table
from workers.common.nftables.tables import Chain, Table

log = get_logger(__name__)
_NAME: Final = "swarmd-ports"
_INPUT_RULES: Final = (
    ruleset.ESTABLISHED,
    ruleset.NOT_SYN,
    'iifname "lo" accept',
    "ct status dnat accept",  # the routing mesh has already checked the address
)


def task_rules(task: api.Task, service: FoundService | None) -> tuple[str, ...]:
    """Return the rules for new connections to a task, or none if it has no restricted port."""
    if not task.endpoint.ports or not shares_host_network(task):
        return ()
    allowed, rejected = [], []
    targets = [(port.protocol, port.target_port) for port in task.endpoint.ports]
    for port in task.endpoint.ports:
        if listening.is_domain_port(port) and targets.count((port.protocol, port.target_port)) > 1:
            continue  # the user also publishes the target, and that port's address applies
        binding = bind_address(task, port, service)
        is_direct = (
            port.publish_mode == api.PortConfig.HOST or port.published_port == port.target_port
        )
        reject = "reject with tcp reset" if port.protocol == api.PortConfig.TCP else "reject"
        for match in _match_listeners(task, port):
            if binding:
                rejected.append(f"{match} {reject}")
                if (address := addresses.parse(binding)) is None:
                    allowed.append(f'{match} iifname "{binding}" accept')
                elif not address.is_loopback:
                    allowed.append(f"{match} ip daddr {address} accept")
            elif is_direct:
                allowed.append(f"{match} accept")
        is_forwarded = host_tasks.has_chosen_port(task) and port.publish_mode != api.PortConfig.HOST
        if is_forwarded and (binding or options.of_task(task).isolate is not False):
            rejected.append(f"{_match_chosen_port(port)} {reject}")
    bridges = (f'iifname "{name}" accept' for name in desired.task_bridges(task))
    return (*bridges, *allowed, *rejected) if rejected else ()


def bind_address(task: api.Task, port: api.PortConfig, service: FoundService | None) -> str:
    """Prefer the service's current address, because a change does not replace its tasks."""
    if service is not None and port in service.ports:
        return listening.bind_address(service.listen, port)
    if labels.LISTEN not in task.service_annotations.labels:
        return listening.bind_address("", port)
    spec = api.ServiceSpec(annotations=task.service_annotations, endpoint=task.endpoint.spec)
    label = listening.effective_label(api.Service(spec=spec, endpoint=api.Endpoint(ports=[port])))
    return listening.bind_address(label, port)


def _match_listeners(task: api.Task, port: api.PortConfig) -> Iterator[str]:
    protocol = api.PortConfig.Protocol.Name(port.protocol).lower()
    for number in sorted({port.target_port, port.published_port} - {0}):
        if number == port.target_port or port.publish_mode == api.PortConfig.HOST:
            yield f"{protocol} dport {number}"
    if host_tasks.has_chosen_port(task) and port.publish_mode == api.PortConfig.HOST:
        yield _match_chosen_port(port)


def _match_chosen_port(port: api.PortConfig) -> str:
    protocol = api.PortConfig.Protocol.Name(port.protocol).lower()
    return f"{protocol} dport {PORT_RANGE[0]}-{PORT_RANGE[-1]}"


def build_table(
    rules: Mapping[str, tuple[str, ...]], found: tuple[processes.Process, ...]
) -> Table | None:
    """Build the table from the rules of each task, or return None if no task has a process."""
    chains = {f"sw-to-{process.cgroup_id}": Chain(rules[process.task_id]) for process in found}
    hook = "type filter hook input priority -10;"
    chains["sw-input"] = Chain((*_INPUT_RULES, *ruleset.dispatch(found, "to")), hook)
    return Table(_NAME, chains=chains, family="inet") if found else None


class BoundPorts:
    """This node's rules for bind addresses. They stay installed when the agent exits."""

    def __init__(self, *, may_have_table: bool) -> None:
        self.warning = ""
        """Names the services whose bind addresses cannot be enforced, and the reason."""
        self._table = ProcessTable(_NAME)
        self._may_have_table = may_have_table

    async def apply(
        self, tasks: Iterable[api.Task], services: Mapping[str, FoundService], unavailable: str
    ) -> None:
        """Update the rules, or only warn if there is a reason in `unavailable`.

        Raises CommandError or OSError.
        """
        bound = [
            (task, rules)
            for task in tasks
            if (rules := task_rules(task, services.get(task.service_id)))
        ]
        if not unavailable and (bound or self._may_have_table):
            self._may_have_table = True
            build = partial(build_table, {task.id: rules for task, rules in bound})
            await self._table.apply_for([task for task, _ in bound], build)
        names = ", ".join(sorted({task.service_annotations.name for task, _ in bound}))
        previous, self.warning = self.warning, ""
        if names and (reason := unavailable or self._table.unsupported):
            self.warning = (
                f"bind addresses are not enforced for {names} ({reason}):"
                " configure the address in the program"
            )
            if self.warning != previous:
                extra = fields(services=names, reason=reason)
                log.warning("bind addresses of host processes are not enforced", extra=extra)

    async def watch(self, on_modified: Callable[[], None], clock: Clock) -> None:
        """Call `on_modified` whenever another program changes the rules, until cancelled."""
        await self._table.watch(on_modified, clock)


async def remove() -> None:
    """Remove the rules."""
    await delete_table(_NAME, "inet")
