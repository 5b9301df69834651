"""`--filter key=value`, as Docker's lists take it (pure).

A key given twice asks for either value, different keys must all hold; labels must all hold.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

T = TypeVar("T")
Predicate = Callable[[Any, str], bool]
_ALL_MUST_HOLD: Final = frozenset({"label", "node.label"})


def filter_option(
    tests: Mapping[str, Predicate],
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """--filter with these keys."""
    return click.option(
        "-f",
        "--filter",
        "filters",
        multiple=True,
        metavar="KEY=VALUE",
        help=f"Show only what is so; KEY is {_any_of(tests)}",
    )


def apply_filters(
    found: Sequence[T], texts: Sequence[str], tests: Mapping[str, Predicate]
) -> list[T]:
    """The items that pass every filter, in their order; raises BadParameter for an unknown key."""
    wanted: dict[str, list[str]] = {}
    for text in texts:
        key, separator, value = text.partition("=")
        if not separator or key.strip() not in tests:
            raise click.BadParameter(
                f"{text!r} is not KEY=VALUE, with KEY one of {_any_of(tests)}",
                param_hint="--filter",
            )
        wanted.setdefault(key.strip(), []).append(value.strip())
    return [
        one
        for one in found
        if all(_holds(tests[key], one, key, values) for key, values in wanted.items())
    ]


def _holds(test: Predicate, one: Any, key: str, values: Sequence[str]) -> bool:
    quantifier = all if key in _ALL_MUST_HOLD else any
    return quantifier(test(one, value) for value in values)


def one_of(*names: str) -> Callable[[Callable[[Any], str]], Predicate]:
    """A test of a field that has one of these values, whatever the case."""

    def of(field: Callable[[Any], str]) -> Predicate:
        def test(one: Any, value: str) -> bool:
            if value.lower() not in names:
                raise click.BadParameter(
                    f"{value!r} is not {', '.join(names)}", param_hint="--filter"
                )
            return field(one).lower() == value.lower()

        return test

    return of


def has_label(labels: Mapping[str, str], wanted: str) -> bool:
    """KEY, or KEY=VALUE."""
    key, separator, value = wanted.partition("=")
    return key in labels and (not separator or labels[key] == value)


def matches_id(one: Any, prefix: str) -> bool:
    return str(one.id).startswith(prefix)


def matches_name(one: Any, prefix: str) -> bool:
    return str(one.spec.annotations.name).startswith(prefix)


def matches_label(one: Any, wanted: str) -> bool:
    return has_label(one.spec.annotations.labels, wanted)


# What secrets, configs and networks have alike.
COMMON_FILTERS: Final[Mapping[str, Predicate]] = {
    "id": matches_id,
    "label": matches_label,
    "name": matches_name,
}


def _any_of(tests: Mapping[str, Predicate]) -> str:
    *others, last = sorted(tests)
    return f"{', '.join(others)} or {last}" if others else last
