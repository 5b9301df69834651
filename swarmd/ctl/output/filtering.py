"""Docker-compatible `--filter key=value` handling for list commands.

An item must match every key. If a key is repeated, any of its values may match, except for label
filters, which must all match.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

T = TypeVar("T")
Predicate = Callable[[Any, str], bool]
_MATCH_ALL_KEYS: Final = frozenset({"label", "node.label"})


def filter_option(
    predicates: Mapping[str, Predicate],
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a --filter option that accepts the keys of `predicates`."""
    return click.option(
        "-f",
        "--filter",
        "filters",
        multiple=True,
        metavar="KEY=VALUE",
        help=f"Filter by {_format_keys(predicates)} (key=value)",
    )


def apply_filters(
    items: Sequence[T], texts: Sequence[str], predicates: Mapping[str, Predicate]
) -> list[T]:
    """Return the matching items in order. Raise BadParameter for an unknown key."""
    values_by_key: dict[str, list[str]] = {}
    for text in texts:
        key, separator, value = text.partition("=")
        if not separator or key.strip() not in predicates:
            raise click.BadParameter(
                f"{text!r} is not KEY=VALUE, with KEY one of {_format_keys(predicates)}",
                param_hint="--filter",
            )
        values_by_key.setdefault(key.strip(), []).append(value.strip())
    return [
        item
        for item in items
        if all(
            _matches(predicates[key], item, key, values) for key, values in values_by_key.items()
        )
    ]


def _matches(predicate: Predicate, item: Any, key: str, values: Sequence[str]) -> bool:
    quantifier = all if key in _MATCH_ALL_KEYS else any
    return quantifier(predicate(item, value) for value in values)


def one_of(*names: str) -> Callable[[Callable[[Any], str]], Predicate]:
    """Return a factory for case-insensitive predicates on a field with fixed values."""

    def for_field(field: Callable[[Any], str]) -> Predicate:
        def predicate(item: Any, value: str) -> bool:
            if value.lower() not in names:
                raise click.BadParameter(
                    f"{value!r} is not {', '.join(names)}", param_hint="--filter"
                )
            return field(item).lower() == value.lower()

        return predicate

    return for_field


def has_label(labels: Mapping[str, str], selector: str) -> bool:
    """Return whether the labels match a KEY or KEY=VALUE selector."""
    key, separator, value = selector.partition("=")
    return key in labels and (not separator or labels[key] == value)


def matches_id(item: Any, prefix: str) -> bool:
    return str(item.id).startswith(prefix)


def matches_name(item: Any, prefix: str) -> bool:
    return str(item.spec.annotations.name).startswith(prefix)


def matches_label(item: Any, selector: str) -> bool:
    return has_label(item.spec.annotations.labels, selector)


# Filters for any object that has an ID and annotations.
COMMON_FILTERS: Final[Mapping[str, Predicate]] = {
    "id": matches_id,
    "label": matches_label,
    "name": matches_name,
}


def _format_keys(predicates: Mapping[str, Predicate]) -> str:
    *others, last = sorted(predicates)
    return f"{', '.join(others)} or {last}" if others else last
