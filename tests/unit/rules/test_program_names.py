"""The names of stacks, services and replicas."""

import pytest

from swarmd.errors import SwarmError
from swarmd.rules import labels
from swarmd.rules.program_names import Names
from tests.support.objects import builders

NAMES = Names(
    builders.service(name, labels={labels.STACK: name.rpartition("_")[0]})
    for name in ("web", "ci", "ci_job", "shop_web", "shop_db", "shop_shop", "my_blog_db")
)


@pytest.mark.parametrize(
    ("typed", "name", "count"),
    [
        ("web", "web", 1),
        ("shop", "shop", 3),
        ("JOB", "ci_job", 1),
        ("job.host.example.org", "ci_job.host.example.org", 1),
    ],
)
def test_exact_name_wins(typed, name, count):
    match = NAMES.resolve(typed)
    assert (match.name, len(match.services)) == (name, count)


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        (" ", "empty"),
        ("x" * 400, "too long"),
        ("db.2", "use my_blog_db.2 or shop_db.2"),
        ("blog_db", "no program is named"),
        ("sho", "did you mean shop"),
        ("web.", "lacks the number"),
        ("ci", "both a stack and a service"),
    ],
    ids=range(7),
)
def test_invalid_name(typed, message):
    with pytest.raises(SwarmError, match=message):
        NAMES.resolve(typed)


def test_prefix_selects_the_stack_or_the_service():
    stack, service = NAMES.resolve("stack/ci"), NAMES.resolve("service/ci.2")
    assert (stack.name, stack.is_stack, service.name, service.is_stack) == (
        "ci",
        True,
        "ci.2",
        False,
    )
    for typed in ("stack/web", "service/blog", "stack/", "service/"):
        with pytest.raises(SwarmError, match="no program is named"):
            NAMES.resolve(typed)


@pytest.mark.parametrize("name", ["all", "all_web", "shop_all"])
def test_all_yields_to_anything_with_that_name(name):
    assert len(NAMES.resolve_any("all").services) == 7
    services = [
        builders.service(item, labels={labels.STACK: item.rpartition("_")[0]})
        for item in (name, "other")
    ]
    assert Names(services).resolve_any("all").services == services[:1]
