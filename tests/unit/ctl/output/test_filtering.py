"""Tests for --filter."""

import click
import pytest

from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters
from tests.support.objects import builders

WEB = builders.service("web", labels={"tier": "front", "zone": "a"})
WORKER = builders.service("worker", labels={"tier": "back"})
DB = builders.service("db")


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ((), ["web", "worker", "db"]),
        (("name=w",), ["web", "worker"]),
        (("name=web", "name=db"), ["web", "db"]),
        (("label=tier",), ["web", "worker"]),
        (("label=tier=front",), ["web"]),
        (("label=tier", "label=zone"), ["web"]),
        (("name=w", "label=tier=back"), ["worker"]),
        ((f"id={DB.id}",), ["db"]),
        (("name=nobody",), []),
    ],
)
def test_filters_match_any_value_but_all_keys_and_labels(
    filters: tuple[str, ...], expected: list[str]
) -> None:
    matches = apply_filters([WEB, WORKER, DB], filters, COMMON_FILTERS)
    assert expected == [service.spec.annotations.name for service in matches]


@pytest.mark.parametrize("text", ["colour=red", "name", ""])
def test_unknown_key_error_lists_valid_keys(text: str) -> None:
    with pytest.raises(click.BadParameter, match="with KEY one of id, label or name"):
        apply_filters([WEB], (text,), COMMON_FILTERS)
