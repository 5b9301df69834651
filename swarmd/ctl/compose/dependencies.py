"""`depends_on`: which services each service waits for, and the order to deploy them in (pure).

It had no effect in stack files for years. So a service that is not there, and a circle in the short
form, are told and read over; a circle in the long form is an error.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from swarmd.api import dependencies
from swarmd.api.dependencies import Condition
from swarmd.ctl.compose.errors import ComposeError, excerpt

_CONDITIONS: Final = {
    "service_started": Condition.STARTED,
    "service_healthy": Condition.HEALTHY,
    "service_completed_successfully": Condition.COMPLETED,
}
CONDITIONS: Final = tuple(_CONDITIONS)
Services = Mapping[str, Mapping[str, Any]]


@dataclass(slots=True)
class Dependencies:
    """The dependencies of each service; and all services, each after its dependencies."""

    conditions: dict[str, dict[str, Condition]]
    restarted_with: dict[str, list[str]]
    """The dependencies whose update restarts it."""
    order: list[str] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)


def resolve_dependencies(services: Services) -> Dependencies:
    """Raises ComposeError."""
    given = {
        name: {one: how for one, how in service.get("depends_on", {}).items() if one in services}
        for name, service in services.items()
    }
    strict = {name: [one for one, how in on.items() if how] for name, on in given.items()}
    if path := dependencies.cycle(strict):
        place = ("services", path[0], "depends_on")
        raise ComposeError(f"services wait for each other: {' -> '.join(path)}", place)
    notices = list(_absent(services))
    while path := dependencies.cycle(given):
        notices.append(f"depends_on keeps no order here, as it leads back: {' -> '.join(path)}")
        for name in path:
            given[name] = {one: how for one, how in given[name].items() if how or one not in path}
    return Dependencies(
        {
            name: {one: _CONDITIONS[how.get("condition", CONDITIONS[0])] for one, how in on.items()}
            for name, on in given.items()
        },
        {
            name: [one for one, how in on.items() if how.get("restart")]
            for name, on in given.items()
        },
        dependencies.in_order(given),
        notices,
    )


def _absent(services: Services) -> Iterator[str]:
    for name, service in services.items():
        for other, how in service.get("depends_on", {}).items():
            if other not in services and how.get("required", True):
                yield f"depends_on of {name}: there is no service {excerpt(other)}"
