"""Resolve `depends_on` into start conditions and a deployment order.

Docker stacks ignore this key, so existing files may contain mistakes. A missing service or a cycle
in the short syntax is therefore only a warning. A cycle in the long syntax is an error.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from swarmd.ctl.compose.errors import ComposeError, excerpt
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.lifecycle.dependencies import Condition

_CONDITIONS: Final = {
    "service_started": Condition.STARTED,
    "service_healthy": Condition.HEALTHY,
    "service_completed_successfully": Condition.COMPLETED,
}
CONDITIONS: Final = tuple(_CONDITIONS)
Services = Mapping[str, Mapping[str, Any]]


@dataclass(slots=True)
class Dependencies:
    """The dependencies of each service, and an order in which dependencies come first."""

    conditions: dict[str, dict[str, Condition]]
    restarted_with: dict[str, list[str]]
    """For each service, the dependencies that restart it when they are updated."""
    order: list[str] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)


def resolve_dependencies(services: Services) -> Dependencies:
    """Build the dependency graph. Raise ComposeError for a cycle in the long syntax."""
    graph = {
        name: {
            other: options
            for other, options in service.get("depends_on", {}).items()
            if other in services
        }
        for name, service in services.items()
    }
    strict = {
        name: [other for other, options in edges.items() if options]
        for name, edges in graph.items()
    }
    if path := dependencies.cycle(strict):
        key_path = ("services", path[0], "depends_on")
        raise ComposeError(f"dependency cycle: {' -> '.join(path)}", key_path)
    notices = list(_missing_dependency_warnings(services))
    while path := dependencies.cycle(graph):
        notices.append(f"ignoring circular depends_on: {' -> '.join(path)}")
        for name in path:
            graph[name] = {
                other: options
                for other, options in graph[name].items()
                if options or other not in path
            }
    return Dependencies(
        {
            name: {
                other: _CONDITIONS[options.get("condition", CONDITIONS[0])]
                for other, options in edges.items()
            }
            for name, edges in graph.items()
        },
        {
            name: [other for other, options in edges.items() if options.get("restart")]
            for name, edges in graph.items()
        },
        dependencies.in_order(graph),
        notices,
    )


def _missing_dependency_warnings(services: Services) -> Iterator[str]:
    for name, service in services.items():
        for other, options in service.get("depends_on", {}).items():
            if other not in services and options.get("required", True):
                yield f"depends_on of {name}: undefined service {excerpt(other)}"
