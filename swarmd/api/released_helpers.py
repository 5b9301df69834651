"""Released helpers that have no current equivalent. Only `swarmd.released` refers to them."""

import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import labels, services
from swarmd.api.display import absences
from swarmd.api.display.absences import Absence
from swarmd.api.networking import listening
from swarmd.api.protos.states_pb2 import ListStatesRequest
from swarmd.api.replicas import messages, slots, sources, traits
from swarmd.api.replicas.summary import Summary
from swarmd.api.settings import options

WATCHING: Final = ": watching "
WAITS_FOR_NODE: Final = ("pinned to ", "kept on ")
NETWORK_UNAVAILABLE: Final = "network support is unavailable"
SETUP_ERROR: Final = "artifact: the setup command"


def set_on(spec: api.ServiceSpec, wanted: Mapping[str, str]) -> None:
    """Set the bind addresses of ports, and remove those of ports that are not published."""
    listening.update_label(spec, wanted)
    listed = listening.read(spec.annotations.labels.get(labels.LISTEN, ""))
    unpublished = set(filter(listening.is_key, listed))
    unpublished -= set(map(listening.key, spec.endpoint.ports))
    listening.update_label(spec, dict.fromkeys(unpublished, ""))


def umask(text: str) -> int:
    """Parse a `swarmd.umask` label."""
    return int(options.BY_LABEL[labels.UMASK].parse(text))


def exit_codes(text: str) -> frozenset[int]:
    """Parse a `swarmd.exitcodes` label."""
    return frozenset(options.BY_LABEL[labels.EXIT_CODES].parse(text))


def must_finish(task: api.Task) -> bool:
    return traits.of_task(task).must_finish


def has_data(values: options.ServiceOptions) -> bool:
    return traits.of_options(values).has(traits.OWN_DIRECTORY)


def is_exclusive(values: options.ServiceOptions) -> bool:
    return traits.of_options(values).locks_data


def current_tasks(candidates: Iterable[api.Task]) -> list[api.Task]:
    local = sources.of_node(candidates, time.time())
    return [slot.task for facts in local for slot in slots.group(facts)]


def of_agent(current: Iterable[api.Task]) -> Iterator[Absence]:
    return _absences(sources.of_node(current, time.time()))


def _absences(facts: Iterable[slots.Facts], node_id: str = "") -> Iterator[Absence]:
    request = ListStatesRequest(node_id=node_id, max_replicas=services.MAX_TASKS)
    return iter(absences.not_running(messages.select(map(Summary, facts), request)))


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The services that concern one node."""

    node: api.Node
    is_only_node: bool
    services_by_name: Mapping[str, api.Service]

    @property
    def _nodes(self) -> dict[str, api.Node]:
        return {self.node.id: self.node} | ({} if self.is_only_node else {"other": api.Node()})

    def is_tied_here(self, service: api.Service) -> bool:
        return messages.is_tied(Summary(slots.Facts(service, (), self._nodes)), self.node.id)

    def absences(self, all_tasks: Iterable[api.Task]) -> Iterator[Absence]:
        members = self.services_by_name.values()
        return _absences(
            sources.of_cluster(members, all_tasks, self._nodes, {}, time.time()), self.node.id
        )
