"""Apply the filters of GET /containers/json to host tasks."""

from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.features.docker_json.enums import PROTOCOLS
from swarmd.features.docker_json.tables import JsonObject
from swarmd.rules.lifecycle import health_checks
from workers.web.engine_api import queries
from workers.web.http.messages import HttpError

_CHOICES: Final = {
    "status": ("created", "restarting", "running", "removing", "paused", "exited", "dead"),
    "health": ("starting", "healthy", "unhealthy", "none"),
    "isolation": ("default", "process", "hyperv"),
}


def validate(filters: queries.Filters) -> None:
    for name, choices in _CHOICES.items():
        queries.check_choices(filters, name, choices)
    for code in filters.get("exited", ()):
        queries.parse_integer({"exited": code}, "exited")
    queries.boolean_filter(filters, "is-task")


def matches(task: api.Task, summary: JsonObject, filters: queries.Filters) -> bool:
    """Apply every filter except `before` and `since`, which refer to other containers."""
    name, status = summary["Names"][0], task.status.container
    networks = [attachment.network for attachment in task.networks]
    mounts = task.spec.container.mounts
    tests: dict[str, Callable[[str], bool]] = {
        "id": task.id.startswith,
        "name": lambda value: queries.search(value, name) or queries.search(value, name[1:]),
        "status": lambda value: value == summary["State"],
        "exited": lambda value: tasks.is_terminal(task) and value == str(status.exit_code),
        "ancestor": lambda value: value in ("host", "host:latest"),
        "health": lambda value: value == _health(task),
        "isolation": lambda value: value == "default",
        "is-task": lambda _: bool(queries.boolean_filter(filters, "is-task")),
        "network": lambda value: (
            value == "host"
            or any(
                value == net.spec.annotations.name or net.id.startswith(value) for net in networks
            )
        ),
        "volume": lambda value: any(value in (mount.source, mount.target) for mount in mounts),
        "publish": lambda value: _has_port(task, "published_port", value),
        "expose": lambda value: _has_port(task, "target_port", value),
    }
    return queries.matches(filters, summary["Labels"], tests)


def _health(task: api.Task) -> str:
    if not health_checks.has_check(task):
        return "none"
    if tasks.is_terminal(task) or tasks.impairment(task) is tasks.Impairment.UNHEALTHY:
        return "unhealthy"
    return "healthy" if tasks.is_running(task) else "starting"


def _has_port(task: api.Task, field: str, value: str) -> bool:
    ports, _, protocol = value.partition("/")
    first, _, last = ports.partition("-")
    try:
        numbers = range(int(first), int(last or first) + 1)
    except ValueError as error:
        raise HttpError(
            400, f"invalid port filter {value!r}: use PORT[-PORT][/PROTOCOL]"
        ) from error
    protocol_number = PROTOCOLS.value(protocol)
    return any(
        port.protocol == protocol_number and getattr(port, field) in numbers
        for port in task.endpoint.ports
    )
