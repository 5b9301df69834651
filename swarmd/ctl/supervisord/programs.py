"""The processes of a program's service."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from swarmd import api
from swarmd.rules import templates
from swarmd.rules.lifecycle import stopping
from swarmd.rules.runtime import log_drivers
from swarmd.rules.supervisor_programs import identify

STREAMS: Final = ("stdout", "stderr")


class Member(NamedTuple):
    """One process of a program, with its templates expanded."""

    slot: int
    name: str
    container: api.ContainerSpec
    logs: dict[str, str]

    @property
    def argv(self) -> list[str]:
        return [*self.container.command, *self.container.args]

    @property
    def environment(self) -> dict[str, str]:
        return dict(entry.partition("=")[::2] for entry in self.container.env)


def by_group(specs: Iterable[api.ServiceSpec]) -> dict[str, list[api.ServiceSpec]]:
    groups: dict[str, list[api.ServiceSpec]] = {}
    for spec in specs:
        if identity := identify(spec.annotations):
            groups.setdefault(identity.group, []).append(spec)
    return groups


def members(spec: api.ServiceSpec, minimum: int = 0) -> Iterator[Member]:
    """Yield a program's processes, even while its service is stopped."""
    if (identity := identify(spec.annotations)) is None:
        return
    driver = spec.task.log_driver
    paths = log_drivers.file_paths(driver) if driver.name == log_drivers.FILE else {}
    for slot in range(1, max(minimum, stopping.started(spec).replicated.replicas) + 1):
        task = api.Task(slot=slot, spec=spec.task, service_annotations=spec.annotations)
        values = templates.context(task, api.Node())
        yield Member(
            slot,
            templates.expand(identity.process, values),
            templates.expand_container(spec.task.container, values, is_host_process=True),
            {stream: templates.expand(path, values) for stream, path in paths.items()},
        )
