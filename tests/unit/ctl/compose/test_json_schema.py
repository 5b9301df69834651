"""The JSON Schema of stack files.

The helpers in tests/support also apply it to every valid file and every converter's output.
"""

import json
import re

import jsonschema
import pytest

from docs import stack_schema
from swarmd.rules.settings.options import OPTIONS
from tests.support.objects.compose import SCHEMA, schema_errors, service_error
from tests.support.paths import ROOT


def with_service(text):
    return f"services: {{web: {{image: host, {text}}}}}"


def test_file_is_up_to_date():
    assert json.loads(stack_schema.render()) == SCHEMA, "run: python -m docs.generate"
    jsonschema.Draft7Validator.check_schema(SCHEMA)


@pytest.mark.parametrize("option", OPTIONS.values(), ids=OPTIONS)
def test_option_is_described_and_accepts_its_documented_values(option):
    service = SCHEMA["properties"]["services"]["additionalProperties"]
    described = service["properties"]["x-swarmd"]["properties"][option.name]
    assert described["description"].startswith(option.help)
    for value in (option.example, option.default, "${VALUE}", None):
        assert (
            schema_errors(with_service(f"x-swarmd: {{{option.name}: {json.dumps(value)}}}")) == []
        )


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("x-swarmd: {domian: a.example}", "['x-swarmd']"),
        ("x-swarmd: {node_loss: sometimes}", "['x-swarmd'].node_loss"),
        ("x-swarmd: {pin: maybe}", "['x-swarmd'].pin"),
        ("x-swarmd: {domain_port: 70000}", "['x-swarmd'].domain_port"),
        ("x-swarmd: {stop_delay: 2 days}", "['x-swarmd'].stop_delay"),
        ("x-swarmd: {restart_memory: lots}", "['x-swarmd'].restart_memory"),
        ("x-swarmd: {schedule: [a, b]}", "['x-swarmd'].schedule"),
        ("deploy: {x-swarmd: {pin: true}}", ".deploy"),
        ("deploy: {replicas: two}", ".deploy.replicas"),
        ("deploy: {mode: job}", ".deploy.mode"),
        ("healthcheck: {interval: 5}", ".healthcheck.interval"),
        ("ports: [{published: 80}]", ".ports[0]"),
        ("environment: {DEBUG: [a]}", ".environment.DEBUG"),
        ("volumes_from: [a]", ""),
    ],
)
def test_mistake_is_rejected_by_the_schema_and_the_loader(text, path):
    assert schema_errors(with_service(text)) == [f"$.services.web{path}"]
    assert service_error(text)


def test_examples_pass():
    files = sorted(ROOT.glob("docs/examples/*/compose*.yml"))
    assert {file.parent for file in files} == set(ROOT.glob("docs/examples/*/"))
    assert {
        str(file): errors for file in files if (errors := schema_errors(file.read_text()))
    } == {}


def test_stack_files_in_the_manual_pass():
    blocks = [
        (page.name, block)
        for page in ROOT.glob("docs/**/*.md")
        for block in re.findall(r"```yaml\n(services:.*?)```", page.read_text(), re.DOTALL)
    ]
    assert blocks
    assert [(name, errors) for name, block in blocks if (errors := schema_errors(block))] == []
