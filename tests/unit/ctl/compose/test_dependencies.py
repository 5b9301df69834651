"""Tests for the short and long syntax of `depends_on`."""

import pytest

from swarmd import api
from swarmd.rules import defaults
from tests.support.objects.compose import stack, stack_error


def compose_file(**depends_on: str) -> str:
    """Return a file with the given services and dependencies, plus an independent `db`."""
    lines = [f"  {name}: {{image: host, depends_on: {text}}}" for name, text in depends_on.items()]
    return "\n".join(["services:", *lines, "  db: {image: host}"])


def dependency_labels(text: str) -> dict[str, str]:
    """Return each service's dependency label, in deployment order."""
    return {
        name.removeprefix("st_"): spec.annotations.labels.get("swarmd.depends-on", "")
        for name, spec in stack(text).services.items()
    }


def test_dependencies_set_labels_and_deployment_order():
    text = compose_file(
        cron="[web]",
        migrate="{db: {condition: service_healthy}}",
        web="{migrate: {condition: service_completed_successfully}, db: {}}",
    )
    assert {
        "db": "",
        "migrate": "st_db=healthy",
        "web": "st_db=started,st_migrate=completed",
        "cron": "st_web=started",
    } == dependency_labels(text)
    assert ["db", "migrate", "web", "cron"] == list(dependency_labels(text))


def test_short_and_long_syntax_are_merged():
    merged = stack(
        compose_file(web="[db]"),
        "services: {web: {depends_on: {db: {condition: service_healthy}}}}",
    )
    assert "st_db=healthy" == merged.services["st_web"].annotations.labels["swarmd.depends-on"]


def test_restart_option_is_recorded():
    result = stack(compose_file(web="{db: {condition: service_started, restart: true}}"))
    assert {"st_db": set(), "st_web": {"st_db"}} == result.restarted_with


def test_cycle_in_long_syntax_is_rejected():
    dependency = "{condition: service_started}"
    text = compose_file(
        a=f"{{b: {dependency}}}", b=f"{{c: {dependency}}}", c=f"{{a: {dependency}}}"
    )
    assert "dependency cycle: a -> b -> c -> a" in stack_error(text)


def test_cycle_in_short_syntax_is_ignored_with_warning():
    result = stack(compose_file(a="[b]", b="[a, db]"))
    assert ("ignoring circular depends_on: a -> b -> a",) == result.notices
    assert {"a": "", "db": "", "b": "st_db=started"} == dependency_labels(
        compose_file(a="[b]", b="[a, db]")
    )


@pytest.mark.parametrize(
    ("dependency", "warning_count"), [("[x]", 1), ("{x: {}}", 1), ("{x: {required: false}}", 0)]
)
def test_undefined_dependency_is_ignored(dependency: str, warning_count: int):
    result = stack(compose_file(web=dependency))
    assert warning_count == len(result.notices)
    assert "swarmd.depends-on" not in result.services["st_web"].annotations.labels


@pytest.mark.parametrize(
    ("keys", "condition"),
    [("", "NONE"), ("restart: always", "ANY"), ("deploy: {mode: replicated-job}", "ANY")],
)
def test_service_that_has_to_complete_runs_once_as_in_compose(keys, condition):
    text = compose_file(web="{db: {condition: service_completed_successfully}}")
    services = stack(text, f"services: {{db: {{{keys}}}}}").services
    conditions = [defaults.restart_condition(spec.task) for spec in services.values()]
    assert conditions == [getattr(api.RestartPolicy, condition), api.RestartPolicy.ANY]
