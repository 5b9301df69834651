"""Conversion of list filters to store queries and predicates.

As in SwarmKit, services, tasks, nodes, networks and clusters must match one value of every filter
in the request. The first filter becomes a store query, which ignores case. The results are then
checked with the predicates in this module, which are case-sensitive. Secrets, configs and resources
only use a store query, for the union of the filters.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any

from swarmd import api
from swarmd.store import by
from swarmd.store.queries import Query

Choice = tuple[Callable[[Any], Query], Collection[Any]]


def query_first(*choices: Choice) -> Query | None:
    """Return a query for the first filter that has values, or None to match everything."""
    for build_query, values in choices:
        if values:
            return by.any_of(*(build_query(value) for value in values))
    return None


def query_any(*choices: Choice) -> Query | None:
    """Return a query for any value of any filter, or None to match everything."""
    queries = [build_query(value) for build_query, values in choices for value in values]
    return by.any_of(*queries) if queries else None


def is_one_of(value: object, allowed: Collection[Any]) -> bool:
    """Return whether the value is allowed. An empty filter allows everything."""
    return not allowed or value in allowed


def has_prefix(value: str, prefixes: Collection[str]) -> bool:
    return not prefixes or any(value.startswith(prefix) for prefix in prefixes)


def has_labels(labels: Mapping[str, str], required: Mapping[str, str]) -> bool:
    """Return whether all required labels are present. An empty value matches any value."""
    return not required or all(
        key in labels and value in ("", labels[key]) for key, value in required.items()
    )


def runtime(spec: api.TaskSpec) -> str | None:
    """Return "container", "attachment" or the lowercase kind of a generic runtime."""
    kind = spec.WhichOneof("runtime")
    return spec.generic.kind.lower() if kind == "generic" else kind
