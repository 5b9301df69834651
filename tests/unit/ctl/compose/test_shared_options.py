"""The top-level key `x-swarmd-defaults`."""

import pytest

from swarmd.ctl.compose.yaml_writer import write
from swarmd.rules.settings import options
from tests.support.objects.compose import project, schema_errors, stack, stack_error

SETUP = "python3 -m venv .venv && .venv/bin/pip install -r requirements.txt"
DJANGO = f"""
x-swarmd-defaults:
  artifact: .
  artifact_setup: {SETUP}
  secret_env_file: app
services:
  migrate:
    image: host
    command: .venv/bin/python manage.py migrate
  web:
    image: host
    command: .venv/bin/gunicorn shop.wsgi
    ports: ["8000:80"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    x-swarmd: {{auto_port: true, health_http: /}}
  worker:
    image: host
    command: .venv/bin/celery -A shop worker
  billing:
    image: host
    command: .venv/bin/python manage.py bill
    deploy: {{mode: replicated-job}}
    x-swarmd: {{schedule: 0 3 * * *}}
secrets:
  app: {{file: .env}}
"""
SHARED = {"artifact": ".", "artifact_setup": "make", "artifact_setup_timeout": "1m", "nice": "5"}


def file(service, defaults=SHARED):
    return f"x-swarmd-defaults: {defaults}\nservices:\n  web: {{{service}}}"


def test_every_service_gets_the_defaults_also_through_stack_config():
    files = {".env": b"KEY=a$b"}
    services = stack(DJANGO, files=files).services
    assert len(services) == 4
    for values in map(options.of_service, services.values()):
        found = str(values.artifact), values.artifact_setup, values.secret_env_file
        assert found == ("/srv", SETUP, ("st_app",))
    assert services == stack(write(project(DJANGO).value), files=files).services


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ("image: nginx", None),
        ("image: host, x-swarmd: {nice: 1}", SHARED | {"nice": "1"}),
        ("image: host, x-swarmd: {artifact: ''}", {"nice": "5"}),
        ("image: host, x-swarmd: {artifact_setup: , nice: }", {"artifact": "."}),
        ("image: host, labels: {swarmd.artifact: ''}", {"nice": "5"}),
        ("image: host, deploy: {labels: {swarmd.nice: 1, swarmd.artifact: }}", None),
        (
            "image: host, x-swarmd: {data_directory: true, artifact: .}",
            SHARED | {"data_directory": "true"},
        ),
        ("image: host, x-swarmd: {data_name: a, artifact: }", {"data_name": "a", "nice": "5"}),
    ],
)
def test_service_overrides_or_opts_out(service, expected):
    assert expected == project(file(service)).section("services")["web"].get("x-swarmd")


@pytest.mark.parametrize("option", ["data_directory: true", "data_name: db"])
def test_service_with_data_must_state_its_artifact(option):
    error = stack_error(file(f"image: host, x-swarmd: {{{option}}}"))
    assert error.startswith("0.yml:3: services.web: has a data directory")


def test_later_file_changes_the_defaults_of_earlier_services():
    base = file("image: host", "{nice: 1, artifact: ., secret_env: {A: a, B: b}}")
    override = "x-swarmd-defaults: {nice: 2, artifact: '', secret_env: {A: !reset a}}"
    merged = project(base, override, "x-swarmd-defaults: {secret_env: {C: c}}")
    assert merged.section("services")["web"]["x-swarmd"] == {"nice": "2", "secret_env": "B=b,C=c"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (file("image: host", "{nice: 99}"), "0.yml:1: x-swarmd-defaults.nice: invalid"),
        (file("image: host", "{artefact: .}"), "did you mean 'artifact'?"),
        (file("image: host, x-swarmd-defaults: {}"), "at the top level"),
    ],
)
def test_mistake_is_rejected_by_the_schema_and_the_loader(text, message):
    assert message in stack_error(text)
    assert schema_errors(text)


def test_misspelled_key_is_rejected():
    assert "write x-swarmd-defaults" in stack_error("x-swarmd-default: {nice: 1}")
