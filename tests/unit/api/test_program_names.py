"""The names of stacks, services and replicas."""

import pytest

from swarmd.api import labels
from swarmd.api.program_names import Names
from swarmd.errors import SwarmError
from tests.support import builders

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
