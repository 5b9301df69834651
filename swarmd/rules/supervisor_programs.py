"""The programs of a supervisord.conf: their Supervisor names, and the order of their priorities.

Each service has its own priority in a label. Readers sort by it, so no service names another one.
"""

import functools
import json
from typing import Final, NamedTuple

from swarmd import api
from swarmd.rules import labels
from swarmd.system.service_managers.endpoint_variables import is_endpoint

LABEL: Final = "supervisor.program.v1"
HEALTH_PORT: Final = "supervisor.health-port"
"""A container label: the template of the port for a health check, if each process has its own."""
LOG_UMASK: Final = "supervisor.log-umask"
"""A service label: supervisord's own umask in octal, if it makes the logs more private."""
AUTO_LOG_MARK: Final = "---supervisor-"
"""Part of the name of an AUTO log, by which supervisord also recognizes and deletes it."""
ENDPOINT: Final = "endpoint"
"""The name of the endpoint's service within its stack."""
START_OPERATION: Final = "start-stack"
"""The node call that starts a stopped stack. Its request is the stack's name."""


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

    def process_name(self, slot: int) -> str:
        from swarmd.rules import templates  # noqa: PLC0415 - most clients do not need it

        return templates.expand(self.process, templates.context(api.Task(slot=slot), api.Node()))


class Rank(NamedTuple):
    """A place in a stack's start order. The lowest starts first and stops last."""

    stack: str
    is_program: bool
    """False for the endpoint, which precedes all programs."""
    group_priority: int = 0
    priority: int = 0


def identify(annotations: api.Annotations) -> Identity | None:
    """Return None for a service that is not a program of a supervisord.conf."""
    text = annotations.labels.get(LABEL)
    return _parse(text) if text else None


@functools.lru_cache(maxsize=4096)
def _parse(label: str) -> Identity | None:
    from swarmd.rules.templates import TemplateError  # noqa: PLC0415 - most clients do not need it

    try:
        values = json.loads(label)
        identity = Identity(*(kind(values[key]) for key, kind in Identity.__annotations__.items()))
        identity.process_name(1)
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError, TemplateError):
        return None
    return identity


def log_mode(path: str, annotations: api.Annotations) -> int:
    """Return the mode with which supervisord would create a program's log."""
    if AUTO_LOG_MARK in path:
        return 0o600
    try:
        return 0o644 & ~int(annotations.labels.get(LOG_UMASK, "0"), 8)
    except ValueError:
        return 0o600


def rank_of(item: api.Service | api.Task) -> Rank | None:
    """Return None unless it is a program or the endpoint of a supervisord.conf."""
    if isinstance(item, api.Task):
        annotations, spec = item.service_annotations, item.spec
    else:
        annotations, spec = item.spec.annotations, item.spec.task
    if not (stack := annotations.labels.get(labels.STACK)):
        return None
    if identity := identify(annotations):
        return Rank(stack, True, identity.group_priority, identity.priority)
    if annotations.name == endpoint_name(stack) and is_endpoint(spec.container.env):
        return Rank(stack, is_program=False)
    return None


def endpoint_name(stack: str) -> str:
    return f"{stack}_{ENDPOINT}"
