"""Overrides of log options, and the merge results that differ from `docker stack config`."""

import pytest

from tests.support.compose import project

SIZE = {"options": {"max-size": "1m"}}


@pytest.mark.parametrize(
    ("key", "base", "override", "expected"),
    [
        ("logging", SIZE, "{driver: local}", SIZE | {"driver": "local"}),
        ("logging", SIZE | {"driver": "local"}, "{driver: local}", SIZE | {"driver": "local"}),
        ("logging", SIZE | {"driver": "local"}, "{driver: syslog}", {"driver": "syslog"}),
        ("environment", "{A: '1'}", "{A: }", {"A": None}),
        ("command", "[run]", "[]", []),
        ("healthcheck", "{test: [CMD, a]}", "{test: [CMD, b]}", {"test": ["CMD", "b"]}),
    ],
)
def test_override_of_a_service_key(key, base, override, expected):
    files = (f"services: {{web: {{image: a, {key}: {value}}}}}" for value in (base, override))
    assert expected == project(*files).section("services")["web"][key]


@pytest.mark.parametrize(
    ("section", "options"),
    [("volumes", {"driver_opts": {"type": "nfs"}}), ("networks", {"attachable": True})],
)
def test_empty_override_keeps_the_options_of_an_object(section, options):
    merged = project(f"{section}: {{a: {options}}}", f"{section}: {{a: }}")
    assert options == merged.section(section)["a"]
