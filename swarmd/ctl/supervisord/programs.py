"""The Supervisor names and the processes of a program's service."""

import functools
import json
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import templates
from swarmd.api.lifecycle import stopping
from swarmd.api.runtime import log_drivers

LABEL: Final = "supervisor.program.v1"
STREAMS: Final = ("stdout", "stderr")


class Identity(NamedTuple):
    """What Supervisor's API needs beyond a spec."""

    group: str
    program: str
    process: str
    """The template of each process's name."""
    group_priority: int
    priority: int
    startretries: int
    streams: str
    """The streams that have a log, separated by spaces."""

    def encode(self) -> str:
        return json.dumps(self._asdict())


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


def identify(spec: api.ServiceSpec) -> Identity | None:
    """Return None for a service that does not come from a supervisord.conf."""
    return _parse(spec.annotations.labels.get(LABEL, ""))


@functools.lru_cache(maxsize=1024)
def _parse(label: str) -> Identity | None:
    try:
        values = json.loads(label)
        identity = Identity(*(kind(values[key]) for key, kind in Identity.__annotations__.items()))
        templates.expand(identity.process, templates.context(api.Task(slot=1), api.Node()))
    except (
        ValueError,
        TypeError,
        KeyError,
        OverflowError,
        RecursionError,
        templates.TemplateError,
    ):
        return None
    return identity


def by_group(specs: Iterable[api.ServiceSpec]) -> dict[str, list[api.ServiceSpec]]:
    groups: dict[str, list[api.ServiceSpec]] = {}
    for spec in specs:
        if identity := identify(spec):
            groups.setdefault(identity.group, []).append(spec)
    return groups


def members(spec: api.ServiceSpec, minimum: int = 0) -> Iterator[Member]:
    """Yield a program's processes, even while its service is stopped."""
    if (identity := identify(spec)) is None:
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
