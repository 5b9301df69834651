"""Overrides of log options, and the merge results that differ from `docker stack config`."""

import pytest

from tests.support.objects.compose import project

SIZE = {"options": {"max-size": "1m"}}


@pytest.mark.parametrize(
    ("key", "base", "override", "expected"),
    [
        ("logging", SIZE, "{driver: local}", SIZE | {"driver": "local"}),
        ("logging", SIZE | {"driver": "local"}, "{driver: local}", SIZE | {"driver": "local"}),
        ("logging", SIZE | {"driver": "local"}, "{driver: syslog}", {"driver": "syslog"}),
        ("environment", "{A: '1'}", "{A: }", {"A": None}),
        ("environment", "[A=1, B=2]", "{A: !reset null, C: True}", {"B": "2", "C": "true"}),
        ("dns", "[a]", "!override [b, !reset c]", ["b"]),
        ("deploy", "{replicas: 1}", "{<<: {replicas: !reset 3}}", {}),
        ("tty", "true", "!override false", False),
        ("user", "a", "!override '1'", "1"),
        (
            "x-swarmd",
            "{secret_env: {A: a, B: b}}",
            "{secret_env: {A: !reset a}}",
            {"secret_env": "B=b"},
        ),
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


@pytest.mark.parametrize(("key", "left"), [("env_file", "B"), ("environment", "A")])
def test_reset_removes_only_its_key_and_its_warnings(key, left):
    base = "services: {db: {pid: host}, web: {build: ., env_file: e, environment: [B=1]}}"
    override = f"services: {{db: !reset null, web: {{build: !reset null, {key}: !reset []}}}}"
    result = project(base, override, files={"e": b"A=1"})
    assert {"web": {"environment": {left: "1"}}} == result.section("services")
    assert () == result.notices
