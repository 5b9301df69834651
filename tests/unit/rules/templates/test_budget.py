"""Limits on the cost of template expansion."""

import pytest

from swarmd import api
from swarmd.rules.templates import Budget, Struct, TemplateError, expand, expand_container

LABELS = {f"label-{number:03}": "x" * 100 for number in range(100)}
VALUES = Struct("values", {"Labels": LABELS, "Long": "x" * 100_000})


def loops(depth: int) -> str:
    return "{{range $.Labels}}" * depth + "x" + "{{end}}" * depth


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("text", "limit"),
    [
        (loops(1), None),
        (loops(2), None),
        (loops(40), "requires more than 50000 steps"),
        ("{{range $.Labels}}{{$.Long}}{{end}}", "processes more than"),
        ("{{$x := .Long}}" + "{{$x = print $x $x}}" * 60, "processes more than"),
        ("{{$x := print" + " $.Long" * 10_000 + "}}", "processes more than"),
        ("{{$x := print" + " $.Labels" * 10_000 + "}}", "processes more than"),
        ("{{join .Long" + " ``" * 1000 + "}}", "result is too long"),
        ('{{printf "' + "%999d" * 2000 + '"' + " 1" * 2000 + "}}", "fields are too wide"),
        ("{{1}}" * 60_000, "requires more than 50000 steps"),
        ("".join(f"{{{{$x{number} := 1}}}}" for number in range(4_000)), None),
    ],
    ids=range(11),
)
def test_expansion_cost_is_bounded(text, limit):
    if limit is None:
        expand(text, VALUES)
        return
    with pytest.raises(TemplateError) as caught:
        expand(text, VALUES)
    assert limit in str(caught.value)


def test_label_lookups_are_cheap():
    assert "x" * 100 in expand("{{index .Labels `label-000`}}" * 3000, VALUES)


def test_shared_budget_limits_combined_cost():
    budget = Budget(steps=100, characters=25)
    assert "0123456789" == expand("{{``}}0123456789", VALUES, budget=budget)
    assert "0123456789" == expand("{{``}}0123456789", VALUES, budget=budget)
    with pytest.raises(TemplateError, match="processes more than 25 characters"):
        expand("{{``}}0123456789", VALUES, budget=budget)


def test_container_fields_share_one_budget():
    spec = api.ContainerSpec(env=["A={{.Long}}{{.Long}}"] * 50)
    with pytest.raises(TemplateError, match="processes more than 8000000 characters"):
        expand_container(spec, VALUES)
